package fabric_test

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/natsfabric/natsfabric/fabric"
	"github.com/natsfabric/natsfabric/internal/natstest"
)

// changesOf gathers what n sees of pid from now on, until the function is called.
func changesOf(n *fabric.Node, pid fabric.PID) func() []string {
	told := gatherChanges(n)
	told() // the members that are there
	return func() (all []string) {
		for _, c := range told() {
			switch {
			case c.Member.PID != pid:
			case c.Reason != 0:
				all = append(all, c.Kind.String()+" "+c.Reason.String())
			default:
				all = append(all, c.Kind.String())
			}
		}
		return all
	}
}

func checkChanges(t *testing.T, what string, got []string, want ...string) {
	t.Helper()
	if fmt.Sprint(got) != fmt.Sprint(want) {
		t.Errorf("%s: %q, want %q", what, got, want)
	}
}

// A member that accepts no messages is not suspected just because a message to it found no subscriber.
func TestMemberWithoutInboxIsNotSuspected(t *testing.T) {
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		a := join(t, s, "a")
		join(t, s, "off", func(c *fabric.Config) { c.Inbox.Off = true })
		b := join(t, s, "b")
		await(t, a, "a", "b", "off")
		await(t, b, "a", "b", "off")
		signals := natstest.Must(s.Connect().SubscribeSync("fab.c.production.y.suspect.*"))(t)
		synctest.Wait()
		ctx := within(t, time.Minute)
		if err := errors.Join(b.Send(ctx, "off", nil), b.Flush(ctx)); !errors.Is(err, fabric.ErrUnreachable) {
			t.Errorf("the send ends with %v, want ErrUnreachable", err)
		}
		synctest.Wait()
		if n, _, err := signals.Pending(); n != 0 || err != nil {
			t.Errorf("%d suspicions (%v), want none", n, err)
		}
	})
}

// goneAfter returns how long it takes until n's view lacks the PIDs.
func goneAfter(t *testing.T, n *fabric.Node, pids ...fabric.PID) time.Duration {
	t.Helper()
	began := time.Now()
	ctx := within(t, time.Minute)
	for range n.Changes(ctx) {
		if !slices.ContainsFunc(n.View().Members, func(m fabric.Member) bool { return slices.Contains(pids, m.PID) }) {
			return time.Since(began)
		}
	}
	t.Fatalf("%v never left the view of %s", pids, n.PID())
	return 0
}

// crashAndAwaitDisconnect is crash, and the server has seen it: what is sent to n from now on is for nobody.
func crashAndAwaitDisconnect(n *fabric.Node, l *natstest.Link) {
	crash(n, l)
	synctest.Wait()
}

// A member that nobody can send to is out of the view a quarter of a second after
// somebody has tried, whoever coordinates; everybody sees why.
func TestUnreachableMemberFails(t *testing.T) {
	for _, sender := range []string{"coordinator", "another"} {
		natstest.RunBubble(t, sender, func(t *testing.T, s *natstest.Server) {
			a := join(t, s, "a")
			b := join(t, s, "b")
			victim, link := joinLink(t, s, "v")
			await(t, a, "a", "b", "v")
			await(t, b, "a", "b", "v")
			time.Sleep(10 * time.Second) // the view is quiet
			from := map[string]*fabric.Node{"coordinator": a, "another": b}[sender]
			watched := map[fabric.PID]func() []string{"a": changesOf(a, "v"), "b": changesOf(b, "v")}
			crashAndAwaitDisconnect(victim, link)
			mustSend(t, t.Context(), from, "v", nil)
			if took := goneAfter(t, b, "v"); took > 300*time.Millisecond {
				t.Errorf("failed %v after the message to it, want at most 300ms", took)
			}
			time.Sleep(3 * ttl)
			for pid, changes := range watched {
				checkChanges(t, "seen by "+string(pid), changes(), "suspect", "fail unreachable")
			}
			leave(t, b)
			leave(t, a)
		})
	}
}

// A member that is disconnected briefly is suspected, but stays. One that is disconnected for longer leaves
// the view and returns with the same incarnation. After that, only its lease decides for a while whether it
// has failed.
func TestReconnectingMemberIsAlive(t *testing.T) {
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		a := join(t, s, "a")
		b, link := joinLink(t, s, "b")
		await(t, a, "a", "b")
		time.Sleep(10 * time.Second)
		inc := b.Incarnation()
		away := func(d time.Duration) []string {
			changes := changesOf(a, "b")
			link.Sever()
			time.Sleep(20 * time.Millisecond)
			mustFast(t, t.Context(), a, "b", nil)
			time.Sleep(d)
			link.Heal()
			time.Sleep(3 * time.Second)
			return changes()
		}
		checkChanges(t, "away for 100ms", away(100*time.Millisecond), "suspect", "alive")
		checkChanges(t, "away for 1s", away(time.Second), "suspect", "fail unreachable", "join")
		checkChanges(t, "away again", away(time.Second))
		if b.Incarnation() != inc {
			t.Errorf("incarnation %d, want still %d", b.Incarnation(), inc)
		}
		leave(t, b)
		leave(t, a)
	})
}

// If many members vanish at once, the cause is probably elsewhere, so none fails before its lease expires.
func TestMassFailureWaitsForLeases(t *testing.T) {
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		a := join(t, s, "a")
		victims, links, pids := joinMany(t, s, "v", 4)
		await(t, a, append([]fabric.PID{"a"}, pids...)...)
		time.Sleep(10 * time.Second)
		for i := range victims {
			crashAndAwaitDisconnect(victims[i], links[i])
			mustFast(t, t.Context(), a, pids[i], nil)
		}
		if took := goneAfter(t, a, pids...); took < ttl*6/10 {
			t.Errorf("4 of 5 were gone after %v, before their leases", took)
		}
		leave(t, a)
	})
}

// Evidence ends no lease: the claim of a member that is held to have failed stays
// until then. And with LeaseOnly it does nothing at all.
func TestEvidenceEndsNoLease(t *testing.T) {
	for _, leaseOnly := range []bool{false, true} {
		natstest.RunBubble(t, fmt.Sprint("leaseOnly ", leaseOnly), func(t *testing.T, s *natstest.Server) {
			tune := func(c *fabric.Config) { c.LeaseOnly = leaseOnly }
			a := join(t, s, "a", tune)
			v, link := joinLink(t, s, "v", tune)
			await(t, a, "a", "v")
			time.Sleep(10 * time.Second)
			crashAndAwaitDisconnect(v, link)
			began := time.Now()
			mustFast(t, t.Context(), a, "v", nil)
			if took := goneAfter(t, a, "v"); (took < time.Second) == leaseOnly {
				t.Errorf("gone after %v", took)
			}
			again := join(t, s, "v", tune) // has to wait for the lease
			if took := time.Since(began); took < ttl*6/10 {
				t.Errorf("the PID was taken again after %v, before the lease had run out", took)
			}
			leave(t, again)
			leave(t, a)
		})
	}
}

// The next coordinator goes on from what the one before held to have failed.
func TestEvidenceSurvivesTheCoordinator(t *testing.T) {
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		long := leaseOf(30 * time.Second)
		a, b := join(t, s, "a", long), join(t, s, "b", long)
		v, link := joinLink(t, s, "v", long)
		await(t, b, "a", "b", "v")
		time.Sleep(time.Minute)
		changes := changesOf(b, "v")
		crashAndAwaitDisconnect(v, link)
		mustSend(t, t.Context(), b, "v", nil)
		goneAfter(t, b, "v")
		leave(t, a) // coordinated
		time.Sleep(2 * time.Minute)
		checkChanges(t, "seen by the next coordinator", changes(), "suspect", "fail unreachable")
		leave(t, b)
	})
}

// What is seen while the coordinator itself has just connected again counts for nothing:
// others may not have, yet.
func TestNoEvidenceAfterAReconnect(t *testing.T) {
	for _, pause := range []time.Duration{time.Second, 4 * time.Second} {
		natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
			a, coordinator := joinLink(t, s, "a")
			v, link := joinLink(t, s, "v")
			await(t, a, "a", "v")
			time.Sleep(10 * time.Second)
			events := collectEvents(t, a)
			synctest.Wait()
			coordinator.Sever()
			time.Sleep(100 * time.Millisecond)
			coordinator.Heal()
			expect(t, events, fabric.Reconnected)
			time.Sleep(pause)
			crashAndAwaitDisconnect(v, link)
			mustFast(t, t.Context(), a, "v", nil)
			if took := goneAfter(t, a, "v"); (took < time.Second) == (pause < 2*time.Second) {
				t.Errorf("%v after the connection was back, v is gone after %v", pause, took)
			}
			leave(t, a)
		})
	}
}

// TestShortLeaseAmongLongOnes: a member whose lease is shorter than the coordinator's is gone
// when its own lease has run out, and also if it crashed before it was known for long.
func TestShortLeaseAmongLongOnes(t *testing.T) {
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		a := join(t, s, "a", func(c *fabric.Config) { c.Lease, c.LeaseOnly = 30*time.Second, true })
		time.Sleep(time.Minute)
		for range 3 {
			v, link := joinLink(t, s, "v", func(c *fabric.Config) { c.Lease, c.LeaseOnly = time.Second, true })
			await(t, a, "a", "v")
			began := time.Now()
			crash(v, link)
			await(t, a, "a")
			if took := time.Since(began); took > 2500*time.Millisecond {
				t.Errorf("gone %v after it crashed, want little more than its lease", took)
			}
		}
	})
}

// A machine with the coordinator and another member loses its power. The next coordinator watches that member for a
// lease of its own. A node that looks at the fabric meanwhile does not name it.
func TestPassiveNodeOmitsExpiredMembers(t *testing.T) {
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
	natstest.Long(t)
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
				crashAndAwaitDisconnect(nodes[i], links[i])
			}
			if tt.again {
				crashAndAwaitDisconnect(joinLink(t, s, "second"))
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

// A newcomer finds a crashed coordinator, but leaves before it has removed the other dead members. Its successor removes them.
func TestSuccessorRemovesTheDeadAfterAnOrderlyHandover(t *testing.T) {
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		nodes, links, pids := joinMany(t, s, "n", 2)
		time.Sleep(3 * time.Second)
		for i := range nodes {
			crashAndAwaitDisconnect(nodes[i], links[i])
		}
		first, second := join(t, s, "first"), join(t, s, "second")
		natstest.Check(t, first.Leave(t.Context()))
		if took := goneAfter(t, second, pids...); took > 400*time.Millisecond {
			t.Errorf("the dead were members for another %v", took)
		}
	})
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
		changes := changesOf(b, "a")
		crashAndAwaitDisconnect(a, link)
		mustSend(t, t.Context(), c, "a", nil)
		if took := goneAfter(t, b, "a"); took > 400*time.Millisecond {
			t.Errorf("the coordinator was a member for %v after a message to it", took)
		}
		checkChanges(t, "the coordinator's end", changes(), "fail unreachable")
	})
}

// A coordinator that was disconnected for a second is replaced. It keeps its incarnation, and becomes an
// ordinary member.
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
		crashAndAwaitDisconnect(joinLink(t, s, "a")) // its process, this one, lives on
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
		changes := changesOf(b, "a")
		la.Sever()
		lb.Kill()
		time.Sleep(500 * time.Millisecond)
		mustSend(t, t.Context(), b, "a", nil)
		time.Sleep(500 * time.Millisecond)
		la.Heal()
		time.Sleep(ttl)
		checkChanges(t, "the coordinator", changes())
	})
}

// The coordinator leaves while the only other member is killed, and the next process joins much later. That
// process must soon drop the dead member. An observer that has seen the member fail must not see it
// reappear.
func TestJoinAfterAllMembersCrashed(t *testing.T) {
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		a := join(t, s, "a")
		b, link := joinLink(t, s, "b")
		observer := join(t, s, "o", passive)
		crashAndAwaitDisconnect(b, link)
		leave(t, a)
		goneAfter(t, observer, "a", "b")
		changes := natstest.Go(func() (all []fabric.Change) {
			for c := range observer.Changes(natstest.Within(t, 2*ttl)) {
				all = append(all, c)
			}
			return all
		})
		if took := goneAfter(t, join(t, s, "next"), "b"); took > 400*time.Millisecond {
			t.Errorf("the dead member stayed for %v", took)
		}
		for _, c := range <-changes {
			if c.Member.PID == "b" {
				t.Errorf("the observer was told of the dead member again: %v", c.Kind)
			}
		}
		await(t, observer, "next")
	})
}
