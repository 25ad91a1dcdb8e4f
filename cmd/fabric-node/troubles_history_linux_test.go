package main

import (
	"encoding/json"
	"regexp"
	"slices"
	"strings"
	"time"

	"github.com/nats-io/nats.go/jetstream"

	"github.com/natsfabric/natsfabric/cmd/fabric-node/internal/cli"
	"github.com/natsfabric/natsfabric/internal/natstest"
	"github.com/natsfabric/natsfabric/status"
)

// historyTroubles are the troubles in which the recorder copies events long after they have happened.
var historyTroubles = []trouble{{
	name: "events around an outage",
	begin: func(n *troubleFabric) func() {
		resume := n.pauseRecorder()
		stopped := time.Now()
		n.s.Stop()
		return func() {
			started := time.Now()
			n.s.Start()
			untilPrinted(n.t, `(?m)^billing +web-1 +\S+ +2 `, n.args("election", "list")...)
			elected := time.Now()
			n.member("web-3", n.url("u"))
			joined := time.Now()
			n.do(0, "lead", "nightly", "-i", "host-a", "--once", "1h", "--", "true")
			ran := time.Now()
			time.Sleep(5 * eventTimeTolerance)
			resume()

			n.checkEventTime(`^2 members had no lease`, stopped, stopped.Add(troubleLease))
			n.checkEventTime(`^billing has no leader`, stopped, stopped.Add(troubleLease))
			n.checkEventTime(`^web-1 leads billing, term 2`, started, elected)
			n.checkEventTime(`^web-3 joined`, elected, joined)
			n.checkEventTime(`^nightly succeeded on host-a`, joined, ran)
			if got := n.leaderAt(elected.Add(eventTimeTolerance)); got != "web-1" {
				n.t.Errorf("history --at shows the leader %q just after the election, want web-1", got)
			}
		}
	},
	problems: natsUnreachable, doctor: 2, finding: `critical +connection`, alerts: "nats_unreachable",
	history: `(?s)2 members had no lease .*web-1 leads billing, term 2.*web-3 joined.*nightly succeeded`,
}}

// eventTimeTolerance is the error of a process's estimate of the server's clock.
const eventTimeTolerance = time.Second

// pauseRecorder keeps the recorder from copying. A NATS cluster does that for up to half a minute after its servers have
// restarted, but a single server resumes too soon to show an effect.
func (n *troubleFabric) pauseRecorder() (resume func()) {
	copying := natstest.Stream(n.t, n.jetStream(), "fab_shop_production_history").CachedInfo().Config
	paused := copying
	paused.Sources = []*jetstream.StreamSource{{Name: "unused"}}
	natstest.UpdateStream(n.t, n.jetStream(), paused)
	return func() { natstest.UpdateStream(n.t, n.jetStream(), copying) }
}

// checkEventTime waits until an event with a matching text is recorded, and checks that its time is between from and to.
func (n *troubleFabric) checkEventTime(pattern string, from, to time.Time) {
	n.t.Helper()
	var found status.Event
	n.until("history", pattern, func() string {
		events := n.events()
		i := slices.IndexFunc(events, func(e status.Event) bool { return !e.Unsettled && regexp.MustCompile(pattern).MatchString(e.Text) })
		if i < 0 {
			return "not among these events:\n" + n.history()
		}
		found = events[i]
		return found.Text
	})
	if found.Time.Before(from.Add(-eventTimeTolerance)) || found.Time.After(to.Add(eventTimeTolerance)) {
		n.t.Errorf("%q has the time %v, want %v to %v", found.Text, found.Time, from.UTC(), to.UTC())
	}
}

// events returns the events since the trouble began, without those about groups.
func (n *troubleFabric) events() (events []status.Event) {
	_, out, _ := runCLI(n.t, n.args("history", "-o", "ndjson")...)
	for line := range strings.Lines(out) {
		var e status.Event
		if json.Unmarshal([]byte(line), &e) == nil && e.Type != status.Balanced && !e.Time.Before(n.since) {
			events = append(events, e)
		}
	}
	return events
}

// history returns the texts of those events.
func (n *troubleFabric) history() string {
	return strings.Join(cli.NamesOf(n.events(), func(e status.Event) string { return e.Text }), "\n")
}

// leaderAt returns who led billing at a moment, according to history --at.
func (n *troubleFabric) leaderAt(moment time.Time) string {
	var f status.Fabric
	_, out, errs := runCLI(n.t, n.args("history", "--at", moment.Format(time.RFC3339Nano), "-o", "json")...)
	if json.Unmarshal([]byte(out), &f) != nil {
		return errs
	}
	return leaderOfBilling(&f)
}
