package fabric_test

import (
	"context"
	"errors"
	"log/slog"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/natsfabric/natsfabric/fabric"
	"github.com/natsfabric/natsfabric/internal/natstest"
)

// A machine with the coordinator and another member loses its power. The next coordinator watches that member for a
// lease of its own. A node that looks at the fabric meanwhile does not name it.
func TestNobodyIsNamedBeyondTheLease(t *testing.T) {
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		_, la := joinLink(t, s, "a")
		_, lb := joinLink(t, s, "b")
		await(t, join(t, s, "c"), "a", "b", "c")
		la.Cut()
		lb.Cut()
		for _, wait := range []time.Duration{ttl, time.Second, time.Second, time.Second} {
			time.Sleep(wait)
			if v := join(t, s, "p", passive).View(); !same(v, []fabric.PID{"c"}) {
				t.Errorf("the members are %v, want only c", v.Members)
			}
		}
	})
}

// After the coordinator was killed, the next process joins at once, and the dead soon leave the view.
func TestJoinAfterACrash(t *testing.T) {
	member := func(c *fabric.Config) { c.Role = fabric.RoleMember }
	leaseOnly := func(c *fabric.Config) { c.LeaseOnly = true }
	for _, tt := range []struct {
		name          string
		first, killed int           // how many join first, and how many of them are killed
		pause         time.Duration // before the next one comes
		again         bool          // the next one is killed, too
		tune          func(*fabric.Config)
		least, most   time.Duration
	}{
		{name: "the coordinator", first: 3, killed: 1, most: 200 * time.Millisecond},
		{name: "the next one, too", first: 3, killed: 1, again: true, most: 200 * time.Millisecond},
		{name: "with the first in line", first: 3, killed: 2, most: 200 * time.Millisecond},
		{name: "the only member", first: 1, killed: 1, most: 200 * time.Millisecond},
		{name: "the only member, long ago", first: 1, killed: 1, pause: 2 * time.Minute, most: 200 * time.Millisecond},
		{name: "the next one may not coordinate", first: 2, killed: 1, tune: member, most: 400 * time.Millisecond},
		{name: "the next one goes by leases", first: 1, killed: 1, tune: leaseOnly, least: ttl, most: 2 * ttl},
	} {
		natstest.RunBubble(t, tt.name, func(t *testing.T, s *natstest.Server) {
			nodes, links, dead := joinMany(t, s, "n", tt.first)
			time.Sleep(3 * time.Second)
			for i := range tt.killed {
				vanish(nodes[i], links[i])
			}
			if tt.again {
				vanish(joinLink(t, s, "second"))
			}
			time.Sleep(tt.pause)
			began := time.Now()
			next := join(t, s, "next", func(c *fabric.Config) {
				if tt.tune != nil {
					tt.tune(c)
				}
			})
			if took := time.Since(began); took < tt.least || took > tt.most {
				t.Errorf("joined after %v, want %v to %v", took, tt.least, tt.most)
			}
			if took := goneAfter(t, next, append(dead[:tt.killed], "second")...); took > 400*time.Millisecond {
				t.Errorf("the dead were members for another %v", took)
			}
		})
	}
}

// The server still knows the connection of a coordinator that is stopped or cut off. Then its lease decides.
func TestSilenceIsNoEvidence(t *testing.T) {
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		_, link := joinLink(t, s, "a")
		link.Cut()
		began := time.Now()
		join(t, s, "b")
		if took := time.Since(began); took < ttl {
			t.Errorf("joined after %v, before the coordinator's lease had run out", took)
		}
	})
}

// A message to a dead coordinator is enough for the others to replace it. Without one, an idle fabric asks nothing.
func TestStandbysHearReports(t *testing.T) {
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		a, link := joinLink(t, s, "a")
		b := join(t, s, "b")
		c := join(t, s, "c", func(c *fabric.Config) { c.Role = fabric.RoleMember })
		time.Sleep(time.Second)
		questions := natstest.Must(s.Connect().SubscribeSync("fab.c.production.r.>"))(t)
		time.Sleep(10 * time.Second)
		if n, _, err := questions.Pending(); n != 0 || errors.Join(err, questions.Unsubscribe()) != nil {
			t.Errorf("%d questions while nothing happened, %v", n, err)
		}
		synctest.Wait()
		changes := changesOf(t, b, "a")
		vanish(a, link)
		mustSend(t, t.Context(), c, "a", nil)
		if took := goneAfter(t, b, "a"); took > 400*time.Millisecond {
			t.Errorf("the coordinator was a member for %v after a message to it", took)
		}
		synctest.Wait()
		sees(t, "the coordinator's end", changes(), "fail unreachable")
	})
}

// A coordinator that was away for a second is replaced. It keeps its incarnation, and is a member again.
func TestReplacedCoordinatorComesBack(t *testing.T) {
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		a, link := joinLink(t, s, "a")
		inc := a.Incarnation()
		link.Sever()
		synctest.Wait()
		b := join(t, s, "b")
		await(t, b, "b")
		link.Heal()
		await(t, b, "a", "b")
		await(t, a, "a", "b")
		leave(t, b)
		began := time.Now()
		await(t, a, "a")
		if took := time.Since(began); took > time.Second || a.Incarnation() != inc {
			t.Errorf("it coordinates again after %v, as incarnation %d; want at once, as %d", took, a.Incarnation(), inc)
		}
	})
}

// Nothing proves that a process on another machine has ended. Join says that it waits for the lease.
func TestJoinSaysWhatItWaitsFor(t *testing.T) {
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		vanish(joinLink(t, s, "a")) // its process, this one, lives on
		var log strings.Builder
		cfg := fabric.Config{Cluster: "c", PID: "a", NATS: s.Link().Options()}
		cfg.Logger = slog.New(slog.NewTextHandler(&log, &slog.HandlerOptions{Level: slog.LevelWarn}))
		_, err := fabric.Join(within(t, time.Second), cfg)
		if !errors.Is(err, context.DeadlineExceeded) || !strings.Contains(err.Error(), "keeps it for its lease of 5s") {
			t.Errorf("Join = %v, want the deadline, and what it has waited for", err)
		}
		if !strings.Contains(log.String(), "waiting for the lease of the process that had this PID") {
			t.Errorf("Join has logged %q", log.String())
		}
	})
}

// After a restart of the server, the members connect again one by one. The first of them replaces nobody.
func TestNoTakeoverAfterAReconnect(t *testing.T) {
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		_, la := joinLink(t, s, "a")
		b, lb := joinLink(t, s, "b")
		time.Sleep(time.Second)
		changes := changesOf(t, b, "a")
		la.Sever()
		lb.Kill()
		time.Sleep(500 * time.Millisecond)
		mustSend(t, t.Context(), b, "a", nil)
		time.Sleep(500 * time.Millisecond)
		la.Heal()
		time.Sleep(ttl)
		sees(t, "the coordinator", changes())
	})
}
