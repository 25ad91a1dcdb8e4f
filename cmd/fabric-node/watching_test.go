package main

import (
	"context"
	"fmt"
	"io"
	"net"
	"regexp"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"github.com/natsfabric/natsfabric/cmd/fabric-node/internal/exit"
	"github.com/natsfabric/natsfabric/consume"
	"github.com/natsfabric/natsfabric/election"
	"github.com/natsfabric/natsfabric/fabric"
	"github.com/natsfabric/natsfabric/internal/natstest"
	"github.com/natsfabric/natsfabric/lock"
)

// readingCommands are the command lines that only read, and end by themselves.
var readingCommands = []string{
	"status", "history", "member list", "fabric list", "mail list",
	"election list", "election show billing", "lock list", "lock show order", "job list", "job show backup",
	"group list", "group show crawl", "consumer list", "consumer show mails",

	"doctor --role observer", "doctor --role member", "doctor --role candidate", "doctor --role admin",
	// With the PID of a running member, the probes use that member's own subjects.
	"doctor -i a --role observer", "doctor -i a --role member", "doctor -i a --role candidate", "doctor -i a --role admin",

	"job delete backup --dry-run", "election delete billing --dry-run", "member remove a --dry-run", "group delete crawl --dry-run",
	"consumer reset mails --from start --dry-run", "consumer delete mails --dry-run",
	"mail purge --to a --dry-run", "mail delete a --dry-run",
	"fabric edit --replicas 1 --dry-run", "fabric repair --dry-run", "fabric prune --older-than 90d --dry-run", "fabric delete --dry-run",
}

// followingCommands only read, and run until they are interrupted.
var followingCommands = []string{
	"status --watch", "top", "web --http 127.0.0.1:0", "tap", "member watch", "group watch crawl", "election show billing --watch",
}

// unexpiringLease is so long that no renewal is due during a test.
const unexpiringLease = 10 * time.Minute

// TestWatchingChangesNothing runs every command that only reads beside running work, while all is
// well and in each kind of outage. No member may act on what the commands send, and no work may end.
func TestWatchingChangesNothing(t *testing.T) {
	natstest.Gate(t)
	t.Parallel()
	const bucket, writes = "KV_fab_shop_production", "$KV.fab_shop_production.>"
	refuse := func(code int) func([]byte) []byte {
		return func([]byte) []byte {
			return fmt.Appendf(nil, `{"error":{"code":503,"err_code":%d,"description":"refused"}}`, code)
		}
	}
	outages := map[string]func(*natstest.Server) (end func()){
		"no meta leader": func(s *natstest.Server) func() {
			endReads, endInfo := s.Intercept("$JS.API.STREAM.MSG.GET.>", refuse(10008)), s.Intercept("$JS.API.INFO", refuse(10008))
			return func() { endReads(); endInfo() }
		},
		"no leader of the bucket": func(s *natstest.Server) func() { return s.Leaderless(bucket, writes) },
		"storage limit":           func(s *natstest.Server) func() { return s.Intercept(writes, refuse(10023)) },
		"writes hang":             func(s *natstest.Server) func() { return s.Intercept(writes, func([]byte) []byte { return nil }) },
	}

	// Everything is set up before the commands start, because they keep the processors busy.
	servers, works := map[string]*natstest.Server{}, map[string]*watchedWork{}
	for name := range outages {
		servers[name] = natstest.Start(t)
		works[name] = startWatchedWork(t, servers[name].URL(), unexpiringLease)
	}
	healthy := natstest.Start(t)
	works["healthy"] = startWatchedWork(t, healthy.URL(), unexpiringLease)
	awaitIdle(works)

	for name, begin := range outages {
		t.Cleanup(begin(servers[name]))
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			watch(t, servers[name].URL(), time.Second)
			works[name].checkNoReaction(t)
		})
	}
	t.Run("healthy", func(t *testing.T) {
		t.Parallel()
		stopCalls := works["healthy"].keepCalling(t)
		defer stopCalls()
		for line, code := range watch(t, healthy.URL(), patience) {
			// doctor has warnings, a dry run may refuse work that is running, and a busy machine
			// exceeds the timeouts of single requests.
			mayFail := strings.HasPrefix(line, "doctor") || strings.HasSuffix(line, "--dry-run")
			if code != exit.OK && code != exit.Timeout && !mayFail {
				t.Errorf("%s: exit code %d, want %d", line, code, exit.OK)
			}
		}
		works["healthy"].checkNoReaction(t)
	})
}

// TestWatchingWithoutARegion is the cell of TestWatchingChangesNothing that needs a supercluster. Half
// of the servers are lost, so that nothing can be read, while the bucket stores renewals.
func TestWatchingWithoutARegion(t *testing.T) {
	natstest.Slow(t)
	const lease = 15 * time.Second
	c := natstest.StartSupercluster(t, 0, 3, 3)
	w := startWatchedWork(t, c.RegionURL(0), lease)
	for _, i := range c.MembersOf(1) {
		c.Stop(i)
	}
	untilPrinted(t, "NATS has no quorum, although the bucket has", "status", "-k", "shop", "-s", c.RegionURL(0))

	watch(t, c.RegionURL(0), time.Second)
	time.Sleep(lease)
	w.checkStillRunning(t)

	for _, i := range c.MembersOf(1) { // so that the members can leave
		c.Start(i)
	}
	c.WaitReady()
}

// watch runs all commands that only read, at the same time. It returns the exit codes of the
// readingCommands. Any command may fail, but not for its usage.
func watch(t *testing.T, url string, timeout time.Duration) (codes map[string]int) {
	runLine := func(ctx context.Context, line string) int {
		var errs output
		args := append(strings.Fields(line), "-k", "shop", "-s", url, "--timeout", timeout.String())
		code := run(ctx, args, strings.NewReader(""), io.Discard, &errs)
		if code == exit.Usage && args[0] != "doctor" { // for doctor, that code is a critical finding
			t.Errorf("%s: exit code %d: %s", line, code, &errs)
		}
		return code
	}

	var followers sync.WaitGroup
	defer followers.Wait()
	following, interrupt := context.WithCancel(t.Context())
	defer interrupt()
	for _, line := range followingCommands {
		followers.Go(func() { runLine(following, line) })
	}

	results := map[string]<-chan int{}
	for _, line := range readingCommands {
		results[line] = natstest.Go(func() int { return runLine(t.Context(), line) })
	}
	codes = map[string]int{}
	for line, result := range results {
		codes[line] = <-result
	}
	return codes
}

// A watchedWork is two members with every kind of work. The first holds all that has one holder.
type watchedWork struct {
	nodes   []*fabric.Node
	held    map[string]context.Context
	handled atomic.Int32 // calls of handlers, except for the test's own requests
	sent    output       // all that the members have written to their connections

	idleReactions int // how many there were when awaitIdle returned
}

func startWatchedWork(t *testing.T, url string, lease time.Duration) *watchedWork {
	w := &watchedWork{held: map[string]context.Context{}}
	natstest.CreateStream(t, jetStreamAt(t, url), jetstream.StreamConfig{Name: "ORDERS", Subjects: []string{"orders.>"}})
	for _, pid := range []string{"a", "b"} {
		w.nodes = append(w.nodes, joinShop(t, url, pid, withMailbox, func(c *fabric.Config) {
			c.Lease = lease
			c.NATS = []nats.Option{nats.SetCustomDialer(recordingDialer{&w.sent})}
		}))
	}
	a, ctx := w.nodes[0], t.Context()

	w.held["the term"] = natstest.Must(must(election.New(a, election.Config{Name: "billing"})).Campaign(ctx))(t).Context()
	w.held["the lock"] = natstest.Must(must(lock.New(a, lock.Config{})).Acquire(ctx, "order"))(t).Context()
	share(t, a, "crawl")
	share(t, w.nodes[1], "crawl")
	consumer := natstest.Must(consume.Join(ctx, a, consume.Config{Stream: "ORDERS", Group: "mails", KeyToken: 2}))(t)

	var work sync.WaitGroup
	t.Cleanup(work.Wait)
	handle := func(_ context.Context, m *fabric.Message) ([]byte, error) {
		if string(m.Data) != "own" {
			w.handled.Add(1)
		}
		return nil, nil
	}
	for _, n := range w.nodes {
		work.Go(func() { n.Handle(ctx, 1, handle) })
		work.Go(func() { n.HandleTopic(ctx, "prices", 1, handle) })
	}
	work.Go(func() { a.Serve(ctx, "echo", 1, handle) })
	work.Go(func() {
		consumer.Handle(ctx, func(context.Context, *consume.Message) error { w.handled.Add(1); return nil })
	})
	running := make(chan context.Context, 1) // the job runs once
	work.Go(func() {
		must(election.New(a, election.Config{Name: "backup"})).Each(ctx, election.Every(time.Second), func(ctx context.Context, _ *election.Term, _ time.Time) error {
			running <- ctx
			<-ctx.Done()
			return nil
		})
	})
	w.held["the job"] = natstest.Await(t, "the job to run", running)
	natstest.Eventually(t, "the service to reply", func() bool { return w.call(t) == nil })
	return w
}

func (w *watchedWork) call(t *testing.T) error {
	_, err := w.nodes[1].Anycast(natstest.Within(t, patience), "echo", []byte("own"))
	return err
}

// keepCalling calls the service from several goroutines. A command that joins its queue group,
// however briefly, takes a request and never replies.
func (w *watchedWork) keepCalling(t *testing.T) (stop func()) {
	var stopped atomic.Bool
	var callers sync.WaitGroup
	for range 2 {
		callers.Go(func() {
			for !stopped.Load() {
				if err := w.call(t); err != nil {
					t.Errorf("Anycast = %v, want a reply", err)
					return
				}
				time.Sleep(time.Millisecond)
			}
		})
	}
	return func() { stopped.Store(true); callers.Wait() }
}

// reactionPattern matches what a member publishes when a signal or a probe has made it act: a renewal, a
// claim, a view or a report of a crash.
var reactionPattern = regexp.MustCompile(`(?m)^H?PUB (\$KV\.\w+\.[scv]\.|fab\.shop\.production\.y\.suspect\.)\S*`)

func (w *watchedWork) reactions() []string { return reactionPattern.FindAllString(w.sent.String(), -1) }

// awaitIdle waits for the renewals and views that starting the work causes, some of them after a delay.
func awaitIdle(works map[string]*watchedWork) {
	for idle := false; !idle; {
		for _, w := range works {
			w.idleReactions = len(w.reactions())
		}
		time.Sleep(2 * time.Second)

		idle = true
		for _, w := range works {
			idle = idle && len(w.reactions()) == w.idleReactions
		}
	}
}

// checkNoReaction checks that the members have not reacted to anything since awaitIdle.
func (w *watchedWork) checkNoReaction(t *testing.T) {
	if got := w.reactions()[w.idleReactions:]; len(got) > 0 {
		t.Errorf("the members sent %q, want no reaction", slices.Compact(slices.Sorted(slices.Values(got))))
	}
	w.checkStillRunning(t)
}

// checkStillRunning checks that no work has ended, and that no message has reached a member.
func (w *watchedWork) checkStillRunning(t *testing.T) {
	for name, ctx := range w.held {
		if ctx.Err() != nil {
			t.Errorf("%s has ended: %v", name, context.Cause(ctx))
		}
	}
	if got := w.handled.Load(); got != 0 {
		t.Errorf("the handlers got %d messages, want none", got)
	}
	for _, n := range w.nodes {
		if got := n.Stats(); got.Invalid+got.Rejected+got.Dropped+got.Parked != 0 {
			t.Errorf("the counters of %s are %+v, want no invalid, rejected, dropped or parked message", n.PID(), got)
		}
		if got := len(n.View().Members); got != len(w.nodes) {
			t.Errorf("%s sees %d members, want %d", n.PID(), got, len(w.nodes))
		}
	}
}

// A recordingDialer copies all that its connections send.
type recordingDialer struct{ sent io.Writer }

func (d recordingDialer) Dial(network, address string) (net.Conn, error) {
	c, err := net.DialTimeout(network, address, patience)
	if err != nil {
		return nil, err
	}
	return recordingConn{c, d.sent}, nil
}

type recordingConn struct {
	net.Conn
	sent io.Writer
}

func (c recordingConn) Write(b []byte) (int, error) { return io.MultiWriter(c.sent, c.Conn).Write(b) }
