package lease_test

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/nats-io/nats.go"

	"github.com/natsfabric/natsfabric/internal/coordination/lease"
	"github.com/natsfabric/natsfabric/internal/kv"
	"github.com/natsfabric/natsfabric/internal/nats/conn"
	"github.com/natsfabric/natsfabric/internal/natstest"
	"github.com/natsfabric/natsfabric/internal/protocol/wire"
)

// These tests cover renewals while the servers of a replicated bucket elect a leader.

func isRenewal(m message) bool { return strings.HasPrefix(m.subject, simKV+"s.") }

// dropRequests drops all requests for d, as the servers do after their leader has gone silent.
func (s *simServer) dropRequests(d time.Duration) {
	s.setScript(func(message) bool { return true })
	time.Sleep(d)
	s.setScript(nil)
}

// countRequests returns how many renewals and other requests arrive within d. They get a reply
// after delay, or none if delay is negative.
func (s *simServer) countRequests(d, delay time.Duration) (renewals, others int) {
	s.setScript(func(m message) bool {
		if isRenewal(m) {
			renewals++
		} else {
			others++
		}
		if delay >= 0 {
			s.after(delay, func() { s.serve(m) })
		}
		return true
	})
	time.Sleep(d)
	s.setScript(nil)
	return renewals, others
}

// crashAtEnd stops the session without a write when the test ends.
func crashAtEnd(t *testing.T, s *lease.Session) *lease.Session {
	t.Cleanup(func() { crash(t, s) })
	return s
}

func crash(t *testing.T, s *lease.Session) {
	s.Fail(nats.ErrConnectionClosed)
	_ = s.Leave(within(t, time.Millisecond))
}

// forEachPhase calls f at moments that cover the time between two renewals.
func forEachPhase(t *testing.T, s *lease.Session, f func(phase time.Duration)) {
	const phases = 25
	for i := range time.Duration(phases) {
		time.Sleep(s.Lease())
		natstest.Check(t, s.Confirm(within(t, time.Minute)))
		phase := s.Lease() / 4 * i / phases
		time.Sleep(phase)
		f(phase)
	}
}

// commandGrace is the default grace of the commands that fabric-node runs.
const commandGrace = 1100 * time.Millisecond

// survivedElections lists how long an election a term must outlast.
var survivedElections = []struct{ lease, grace, election time.Duration }{
	{5 * time.Second, time.Second, 2300 * time.Millisecond},
	{15 * time.Second, 0, 10 * time.Second},
	{15 * time.Second, commandGrace, 10 * time.Second},
	{15 * time.Second, 3 * time.Second, 9500 * time.Millisecond}, // as a strict share
}

// rejectRequests answers all writes with "no responders" for d, and drops other requests, as the
// servers do after their leader has crashed.
func (s *simServer) rejectRequests(d time.Duration) {
	s.setScript(func(m message) bool {
		if strings.HasPrefix(m.subject, simKV) {
			s.route(m.reply, noResponders, nil)
		}
		return true
	})
	time.Sleep(d)
	s.setScript(nil)
}

func TestTermOutlastsAnElection(t *testing.T) {
	natstest.Long(t)
	for _, c := range survivedElections {
		scriptedReplicas(t, 3, func(t *testing.T, w *simWorld) {
			a := crashAtEnd(t, w.join(t, "a", c.lease))
			g := acquire(t, a, "c.e.x", c.grace)
			for _, elect := range []func(time.Duration){w.s.dropRequests, w.s.rejectRequests} {
				forEachPhase(t, a, func(phase time.Duration) {
					elect(c.election)
					time.Sleep(c.lease)
					if err := context.Cause(g.Context()); err != nil {
						t.Fatalf("lease %v, grace %v, an election that began %v after a renewal: %v", c.lease, c.grace, phase, err)
					}
				})
			}
		})
	}
}

func TestLapseNamesTheElection(t *testing.T) {
	for _, c := range []struct {
		name     string
		replicas int
		lease    time.Duration
		outage   func(*simServer, time.Duration)
		remedy   string // empty if the log must name no election
	}{
		{"a frozen leader", 3, 5 * time.Second, (*simServer).dropRequests, "lease of 15s"},
		{"a crashed leader", 3, 5 * time.Second, (*simServer).rejectRequests, "lease of 15s"},
		{"a long lease", 3, 15 * time.Second, (*simServer).rejectRequests, "majority"},
		{"one server", 1, 5 * time.Second, (*simServer).rejectRequests, ""},
	} {
		scriptedReplicas(t, c.replicas, func(t *testing.T, w *simWorld) {
			got := warningOfLapse(t, w, c.lease, c.outage)
			if strings.Contains(got, "electing") != (c.remedy != "") || !strings.Contains(got, c.remedy) {
				t.Errorf("%s: logged %q, want the remedy %q", c.name, got, c.remedy)
			}
		})
	}
}

// A renewal that waits behind bulk data gets no reply, whereas a refusal has crossed the link.
func TestLapseNamesAFullLink(t *testing.T) {
	for _, c := range []struct {
		name     string
		replicas int
		outage   func(*simServer, time.Duration)
		want     bool
	}{
		{"no reply from one server", 1, (*simServer).dropRequests, true},
		{"no reply from a cluster", 3, (*simServer).dropRequests, true},
		{"a refusal", 3, (*simServer).rejectRequests, false},
	} {
		scriptedReplicas(t, c.replicas, func(t *testing.T, w *simWorld) {
			warning := warningOfLapse(t, w, 5*time.Second, c.outage)
			if got := strings.Contains(warning, "link is full"); got != c.want {
				t.Errorf("%s: %q names a full link: %v, want %v", c.name, warning, got, c.want)
			}
		})
	}
}

// warningOfLapse returns the cause that a session logs when an outage lasts for its whole lease.
func warningOfLapse(t *testing.T, w *simWorld, ttl time.Duration, outage func(*simServer, time.Duration)) string {
	causes := make(chan string, 1) // one lapse is logged
	log := natstest.OnLog(func(r slog.Record) {
		for attr := range r.Attrs {
			if r.Level == slog.LevelWarn && attr.Key == "err" {
				causes <- attr.Value.String()
			}
		}
	})
	crashAtEnd(t, startIn(t, w.open(t, "a", ttl), lease.Config{PID: "a", Lease: ttl, Logger: log}))

	outage(w.s, ttl)
	return natstest.Await(t, "the warning", causes)
}

func TestReconnectEndsTheBackoff(t *testing.T) {
	scripted(t, func(t *testing.T, w *simWorld) {
		a := crashAtEnd(t, w.join(t, "a", simLongest))
		for range 5 {
			a.RenewNow()
			w.s.rejectRequests(time.Second)
			a.Reconnected()
			natstest.Check(t, a.Confirm(within(t, 20*time.Millisecond)))
		}
	})
}

// A clusterDialer connects each time over a new link, as if to another server.
type clusterDialer struct {
	s    *simServer
	link atomic.Pointer[simLink]
}

func (d *clusterDialer) Dial(string, string) (net.Conn, error) {
	link := d.s.newLink()
	d.link.Store(link)
	return link.InProcessConn()
}

// joinCluster starts a session on a connection that is set up as a node's.
func (w *simWorld) joinCluster(t *testing.T, pid string, term time.Duration) (*lease.Session, *clusterDialer, *nats.Conn) {
	dialer, log := &clusterDialer{s: w.s}, simLogger(pid)
	c := natstest.Must(conn.Dial(t.Context(), conn.Config{
		URL: "127.0.0.1:1,127.0.0.1:2", Options: []nats.Option{nats.SetCustomDialer(dialer)},
		Subjects: wire.NewSubjects("test", "production", pid), Lease: term, Logger: log,
	}))(t)
	t.Cleanup(c.Close)

	b := w.bucket(c.NC, term, log)
	natstest.Check(t, b.Open(t.Context()))
	s := crashAtEnd(t, startIn(t, b, lease.Config{PID: pid, Lease: term, Logger: log, CheckServer: c.CheckServer}))
	c.NC.SetReconnectHandler(func(*nats.Conn) { s.Reconnected() })
	return s, dialer, c.NC
}

func TestTermOutlastsTheSilenceOfItsServer(t *testing.T) {
	natstest.Long(t)
	for _, c := range survivedElections {
		scriptedReplicas(t, 3, func(t *testing.T, w *simWorld) {
			a, dialer, nc := w.joinCluster(t, "a", c.lease)
			g := acquire(t, a, "c.e.x", c.grace)
			forEachPhase(t, a, func(phase time.Duration) {
				natstest.Flush(t, nc) // the connection is busy until the last moment
				dialer.link.Load().set(false, false, true)
				w.s.dropRequests(c.election)
				time.Sleep(c.lease)
				if err := context.Cause(g.Context()); err != nil {
					t.Fatalf("lease %v, grace %v, the server went silent %v after a renewal: %v", c.lease, c.grace, phase, err)
				}
			})
		})
	}
}

// A reconnect would lose the plain messages that are in flight.
func TestConnectionOutlastsAStallAndAnElection(t *testing.T) {
	scriptedReplicas(t, 3, func(t *testing.T, w *simWorld) {
		a, dialer, nc := w.joinCluster(t, "a", simLongest)
		forEachPhase(t, a, func(time.Duration) {
			link := dialer.link.Load()
			link.set(false, false, false)
			time.Sleep(2 * time.Second)
			link.set(true, true, false)
		})
		w.s.dropRequests(9 * time.Second) // the server still replies to pings
		if got := nc.Stats().Reconnects; got != 0 {
			t.Errorf("%d reconnects, want none", got)
		}
	})
}

// After a stall, the leader stores the first of the queued attempts. It refuses the others at once,
// because that one is in flight, so the acknowledgement arrives last.
func TestAcknowledgementOvertakesRefusals(t *testing.T) {
	scriptedReplicas(t, 3, func(t *testing.T, w *simWorld) {
		s, a := w.s, crashAtEnd(t, w.join(t, "a", simLongest))
		var queued []message
		s.setScript(func(m message) bool {
			queued = append(queued, m)
			return true
		})
		confirmed := natstest.Go(func() error { return a.Confirm(t.Context()) })
		time.Sleep(2 * time.Second)

		s.after(0, func() {
			for _, m := range queued[1:] {
				s.reply(m.reply, apiFailure(400, 10164, "wrong last sequence"))
			}
		})
		s.after(10*time.Millisecond, func() { s.serve(queued[0]) })
		natstest.Check(t, natstest.AwaitWithin(t, 20*time.Millisecond, "the acknowledgement", confirmed))
	})
}

// One slow renewal does not slow down the retries, because an election may follow the stall.
func TestTermOutlastsAStallAndThenAnElection(t *testing.T) {
	scriptedReplicas(t, 3, func(t *testing.T, w *simWorld) {
		a := crashAtEnd(t, w.join(t, "a", simLongest))
		g := acquire(t, a, "c.e.x", time.Second)
		time.Sleep(simLongest)

		a.RenewNow()
		w.s.countRequests(time.Second, 900*time.Millisecond)
		w.s.dropRequests(2 * time.Second)
		time.Sleep(simLongest)
		natstest.Check(t, context.Cause(g.Context()))
	})
}

func TestCostOfRenewals(t *testing.T) {
	const noReply = -1
	for _, c := range []struct {
		name          string
		replicas      int
		period, delay time.Duration
		min, max      int
	}{
		{"one server", 1, time.Minute, 0, 32, 34},
		{"one server that is down", 1, 4 * time.Second, noReply, 2, 2},
		{"three servers", 3, time.Minute, 0, 48, 54},
		{"three slow servers", 3, time.Minute, 900 * time.Millisecond, 48, 66},
		{"three servers that are down", 3, time.Minute, noReply, 50, 60},
	} {
		scriptedReplicas(t, c.replicas, func(t *testing.T, w *simWorld) {
			a := crashAtEnd(t, w.join(t, "a", simLongest))
			natstest.Check(t, a.Confirm(t.Context()))
			renewals, others := w.s.countRequests(c.period, c.delay)
			if renewals < c.min || renewals > c.max || others != 0 {
				t.Errorf("%s: %d renewals and %d other requests in %v, want %d to %d and none",
					c.name, renewals, others, c.period, c.min, c.max)
			}
		})
	}
}

// The leader stores 100 writes a second, of which the members need half. The retries that pile up in
// a stall must not keep it overloaded.
func TestRetriesDoNotOverloadASlowCluster(t *testing.T) {
	natstest.Medium(t)
	scriptedReplicas(t, 3, func(t *testing.T, w *simWorld) {
		const members, storeTime, refuseTime = 60, 10 * time.Millisecond, time.Millisecond
		s := w.s
		var all []*lease.Session
		for i := range members {
			all = append(all, crashAtEnd(t, w.join(t, fmt.Sprint("m", i), simLongest)))
			time.Sleep(simLongest / members)
		}

		busyUntil := time.Now().Add(2 * time.Second)
		storedAt := map[string]time.Time{}
		s.setScript(func(m message) bool {
			if busyUntil.Before(time.Now()) {
				busyUntil = time.Now()
			}
			if time.Now().Before(storedAt[m.subject]) {
				busyUntil = busyUntil.Add(refuseTime)
				s.after(time.Until(busyUntil), func() { s.reply(m.reply, apiFailure(400, 10164, "wrong last sequence")) })
				return true
			}
			busyUntil = busyUntil.Add(storeTime)
			storedAt[m.subject] = busyUntil
			s.after(time.Until(busyUntil), func() { s.serve(m) })
			return true
		})
		time.Sleep(3 * simLongest)

		for _, m := range all {
			if m.Losses() != 0 || m.RoundTrip() > members*storeTime {
				t.Errorf("%s has lost its lease %d times, and a renewal takes %v", m.PID(), m.Losses(), m.RoundTrip())
			}
		}
	})
}

func TestSessionNoticesNewReplicas(t *testing.T) {
	scripted(t, func(t *testing.T, w *simWorld) {
		s := w.s
		s.after(0, func() { s.bucket.cluster = "c" })
		time.Sleep(time.Second)
		crashAtEnd(t, w.join(t, "a", simLongest))

		s.after(0, func() {
			s.bucket.config = bytes.Replace(s.bucket.config, []byte(`"num_replicas":1`), []byte(`"num_replicas":3`), 1)
		})
		time.Sleep(7 * simLongest)
		if renewals, others := s.countRequests(time.Minute, 0); renewals < 48 || others != 0 {
			t.Errorf("%d renewals and %d other requests in a minute, want at least 48 and none", renewals, others)
		}
	})
}

// The requests' timeouts have grown during the election, but they need not run out.
func TestDroppedRequestsAreResentAfterAnElection(t *testing.T) {
	scriptedReplicas(t, 3, func(t *testing.T, w *simWorld) {
		const election = 7500 * time.Millisecond
		b := crashAtEnd(t, w.join(t, "a", 15*time.Second)).Bucket()
		w.s.setScript(func(message) bool { return true })
		done := map[string]<-chan error{}
		for name, request := range map[string]func() error{
			"read": func() error { _, err := b.Get(t.Context(), "d.g.x"); return err },
			"list": func() error { _, err := b.List(t.Context(), "x.*"); return err },
			"write": func() error {
				_, err := b.Shared("d.g.y").Put(t.Context(), kv.Write{Key: "d.g.y", Value: []byte("y")})
				return err
			},
			"settle": func() error { _, err := b.Settle(t.Context(), "d.g.z", 0, []byte("z"), 0); return err },
		} {
			done[name] = natstest.Go(func() error {
				for {
					err := request()
					timedOut := errors.Is(err, context.DeadlineExceeded) || errors.Is(err, kv.ErrUnknown)
					if !timedOut || t.Context().Err() != nil {
						return err
					}
				}
			})
		}

		w.s.dropRequests(election)
		time.Sleep(600 * time.Millisecond)
		for name, result := range done {
			natstest.Check(t, natstest.AwaitWithin(t, time.Millisecond, name, result))
		}
	})
}

// A holder crashes when an outage begins. The challenger gives it time to renew after the outage.
func TestWaitAfterAnOutage(t *testing.T) {
	const (
		term, outage = 15 * time.Second, 12 * time.Second
		recovery     = term*3/10 + time.Second
		never        = -1
	)
	for _, c := range []struct {
		name        string
		replicas    int
		reconnectAt time.Duration // of the challenger, since the outage began
		want        time.Duration // since the challenger's first renewal after the outage
	}{
		{"one server", 1, never, term},
		{"an election", 3, never, recovery},
		{"a reconnect when the election began", 3, 0, recovery},
		{"a reconnect during the election", 3, outage - 3*time.Second, term - 3*time.Second},
		{"a reconnect when the servers are back", 3, outage, term},
	} {
		scriptedReplicas(t, c.replicas, func(t *testing.T, w *simWorld) {
			if c.replicas == 1 {
				w.s.loseBucket()
				w.open(t, "first", term)
			}
			a, b := w.join(t, "a", term), crashAtEnd(t, w.join(t, "b", term))
			acquire(t, a, "c.e.x", 0)
			won := natstest.Go(func() error { _, err := b.Claim("c.e.x").Acquire(t.Context(), 0); return err })
			time.Sleep(term)

			natstest.Check(t, a.Confirm(t.Context()))
			natstest.Check(t, b.Confirm(t.Context()))
			crash(t, a)
			if c.reconnectAt != never {
				time.AfterFunc(c.reconnectAt, b.Reconnected)
			}
			w.s.dropRequests(outage)
			for natstest.Must(b.Held(t.Context()))(t).TimeLeft() < term/2 {
				time.Sleep(10 * time.Millisecond)
			}

			back := time.Now()
			natstest.Check(t, natstest.Await(t, "the takeover", won))
			if got := time.Since(back); (got - c.want).Abs() > 500*time.Millisecond {
				t.Errorf("%s: the takeover came %v after the outage, want %v", c.name, got, c.want)
			}
		})
	}
}
