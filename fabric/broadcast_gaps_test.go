package fabric_test

import (
	"errors"
	"fmt"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/nats-io/nats.go"

	"github.com/natsfabric/natsfabric/fabric"
	"github.com/natsfabric/natsfabric/internal/natstest"
	"github.com/natsfabric/natsfabric/internal/natstest/memcluster"
)

// An alarmLog is a member that reads its inbox, with the texts of its events MissedBroadcasts.
type alarmLog struct {
	*fabric.Node
	handled *idLog

	mu    sync.Mutex
	texts []string
}

func logAlarms(t *testing.T, n *fabric.Node) *alarmLog {
	l := &alarmLog{Node: n, handled: logHandled(t, n)}
	events := n.Events(t.Context())
	go func() {
		for event, err := range events {
			if err == nil && event.Kind == fabric.MissedBroadcasts {
				l.mu.Lock()
				l.texts = append(l.texts, event.Err.Error())
				l.mu.Unlock()
			}
		}
	}()
	return l
}

// want checks that the events have named exactly these senders.
func (l *alarmLog) want(t *testing.T, senders ...string) {
	t.Helper()
	l.mu.Lock()
	defer l.mu.Unlock()
	if len(l.texts) != len(senders) {
		t.Fatalf("%s got the events %q, want one for each of %q", l.PID(), l.texts, senders)
	}
	for i, sender := range senders {
		if !strings.Contains(l.texts[i], "from "+sender+" ") {
			t.Errorf("%s got the event %q, want one that names %s", l.PID(), l.texts[i], sender)
		}
	}
}

// inBothModes runs test for the modes that promise delivery.
func inBothModes(t *testing.T, test func(t *testing.T, mode func(*fabric.Config))) {
	for _, mode := range []fabric.Mode{fabric.Standard, fabric.Reliable} {
		t.Run(mode.String(), func(t *testing.T) { test(t, func(c *fabric.Config) { c.Mode = mode }) })
	}
}

func joinServerOf(t *testing.T, c *memcluster.Cluster, server int, pid fabric.PID, tune func(*fabric.Config)) *fabric.Node {
	t.Helper()
	cfg := fabric.Config{Cluster: "c", PID: pid, URL: memcluster.URLs, NATS: c.Link(server).Options(), Logger: natstest.Logger(t, string(pid))}
	tune(&cfg)
	n := natstest.Must(fabric.Join(within(t, time.Minute), cfg))(t)
	t.Cleanup(func() { _ = n.Leave(within(t, time.Minute)) })
	return n
}

func TestMemberThatJoinsWhileASenderIsCutOffIsTold(t *testing.T) {
	natstest.Medium(t)
	inBothModes(t, func(t *testing.T, mode func(*fabric.Config)) {
		natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
			coordinator := logAlarms(t, join(t, s, "coordinator"))
			a, link := joinLink(t, s, "a", mode)

			var b *alarmLog
			loseWith(t, a, link, func() {
				b = logAlarms(t, join(t, s, "b"))
				time.Sleep(2 * time.Second)
				sendPattern(t, a, "bbb")
			})
			time.Sleep(time.Minute)

			b.want(t, "a")
			coordinator.want(t)
			wantIDs(t, "handled by the coordinator", coordinator.handled, 1, 2, 3)
		})
	})
}

func TestLateViewWithoutABroadcastCausesNoEvent(t *testing.T) {
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		logHandled(t, join(t, s, "coordinator"))
		a, link := joinLink(t, s, "a")
		sendPattern(t, a, "b")
		time.Sleep(time.Second)

		var b *alarmLog
		loseWith(t, a, link, func() {
			b = logAlarms(t, join(t, s, "b"))
			time.Sleep(2 * time.Second)
		})
		time.Sleep(10 * time.Second)

		b.want(t)
	})
}

// The sender's view learns of b through the third server, so the first welcomes are lost.
func TestWelcomeIsRepeatedAcrossABrokenRoute(t *testing.T) {
	natstest.Medium(t)
	inBothModes(t, func(t *testing.T, mode func(*fabric.Config)) {
		memcluster.Bubble(t, func(t *testing.T, c *memcluster.Cluster) {
			logHandled(t, joinServerOf(t, c, 1, "coordinator", mode))
			a := joinServerOf(t, c, 0, "a", mode)
			c.MoveLeaders(2)

			c.Break(0, 1)
			c.ResetRoutes()
			b := logAlarms(t, joinServerOf(t, c, 1, "b", mode))
			time.Sleep(10 * time.Millisecond)
			sendPattern(t, a, "b")
			time.Sleep(30 * time.Second)
			c.Heal()
			time.Sleep(time.Minute)

			b.want(t, "a")
		})
	})
}

func TestMemberIsToldOfASenderThatLeavesDuringABrokenRoute(t *testing.T) {
	natstest.Medium(t)
	inBothModes(t, func(t *testing.T, mode func(*fabric.Config)) {
		memcluster.Bubble(t, func(t *testing.T, c *memcluster.Cluster) {
			beside := logAlarms(t, joinServerOf(t, c, 2, "beside", mode))
			behind := logAlarms(t, joinServerOf(t, c, 1, "behind", mode))
			a := joinServerOf(t, c, 0, "a", mode)
			c.MoveLeaders(2)
			sendPattern(t, a, "b")
			time.Sleep(3 * time.Second)

			c.Break(0, 1)
			c.ResetRoutes()
			sendPattern(t, a, "b")
			natstest.Check(t, a.Leave(t.Context()))
			time.Sleep(3 * time.Second)
			behind.want(t, "a")

			c.Heal()
			time.Sleep(time.Minute)
			wantIDs(t, "handled behind the route", behind.handled, 1)
			behind.want(t, "a")
			beside.want(t)
		})
	})
}

// The sender's view never lists b, so the sender waits for nobody.
func TestNewMemberIsToldOfASenderThatLeavesAtOnce(t *testing.T) {
	natstest.Medium(t)
	inBothModes(t, func(t *testing.T, mode func(*fabric.Config)) {
		memcluster.Bubble(t, func(t *testing.T, c *memcluster.Cluster) {
			joinServerOf(t, c, 1, "coordinator", func(c *fabric.Config) { c.Inbox.Off = true })
			a := joinServerOf(t, c, 0, "a", mode)
			c.MoveLeaders(2)
			sendPattern(t, a, "b")
			time.Sleep(3 * time.Second)

			c.Break(0, 1)
			c.ResetRoutes()
			b := logAlarms(t, joinServerOf(t, c, 1, "b", mode))
			time.Sleep(300 * time.Millisecond)
			sendPattern(t, a, "b")
			natstest.Check(t, a.Leave(t.Context()))
			time.Sleep(3 * time.Second)

			wantIDs(t, "handled", b.handled)
			b.want(t, "a")
			c.Heal()
		})
	})
}

// The member is connected, and gets the goodbye, but the sender has never got its confirmation.
func TestGoodbyeSaysThatAMemberMayLackABroadcast(t *testing.T) {
	natstest.Medium(t)
	inBothModes(t, func(t *testing.T, mode func(*fabric.Config)) {
		memcluster.Bubble(t, func(t *testing.T, c *memcluster.Cluster) {
			beside := logAlarms(t, joinServerOf(t, c, 2, "beside", mode))
			behind := logAlarms(t, joinServerOf(t, c, 1, "behind", mode))
			a := joinServerOf(t, c, 0, "a", mode)
			c.MoveLeaders(2)
			time.Sleep(3 * time.Second)

			c.BreakOneWay(1, 0)
			sendPattern(t, a, "b")
			_ = a.Leave(t.Context()) // the error counts the broadcast
			time.Sleep(100 * time.Millisecond)

			behind.want(t, "a")
			beside.want(t)
			c.Heal()
		})
	})
}

func TestCrashOfASenderIsReportedOnlyIfItHasBroadcast(t *testing.T) {
	natstest.Medium(t)
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		b := logAlarms(t, join(t, s, "b"))
		unread := join(t, s, "unread")
		unreadEvents := collectEvents(t, unread)
		a, linkA := joinLink(t, s, "a")
		_, linkQuiet := joinLink(t, s, "quiet")
		sendPattern(t, a, "b")
		time.Sleep(3 * time.Second)

		linkA.Sever()
		linkQuiet.Sever()
		time.Sleep(time.Minute)
		synctest.Wait()

		b.want(t, "a")
		if len(unreadEvents) > 0 {
			t.Errorf("a member that has never read its inbox got the event %+v, want none", <-unreadEvents)
		}
	})
}

// Each side leaves the view for a moment, and the sender then repeats its broadcasts.
func TestRepairedBreakCausesNoEvent(t *testing.T) {
	natstest.Medium(t)
	inBothModes(t, func(t *testing.T, mode func(*fabric.Config)) {
		natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
			logHandled(t, join(t, s, "coordinator"))
			a, linkA := joinLink(t, s, "a", mode)
			node, linkB := joinLink(t, s, "b")
			b := logAlarms(t, node)
			await(t, a, "a", "b", "coordinator")
			sendPattern(t, a, "b")
			time.Sleep(3 * time.Second)

			linkB.Sever()
			await(t, a, "a", "coordinator")
			sendPattern(t, a, "b")
			linkB.Heal()
			time.Sleep(10 * time.Second)

			linkA.Sever()
			await(t, node, "b", "coordinator")
			linkA.Heal()
			time.Sleep(time.Minute)

			wantIDs(t, "handled", b.handled, 1, 2)
			b.want(t)
		})
	})
}

func TestHealthyDeployOfBroadcastersCausesNoEvent(t *testing.T) {
	natstest.Medium(t)
	inBothModes(t, func(t *testing.T, mode func(*fabric.Config)) {
		memcluster.Bubble(t, func(t *testing.T, c *memcluster.Cluster) {
			c.Delay(5 * time.Millisecond)
			var all []*alarmLog
			var stops []func()
			start := func(pid fabric.PID) {
				member := logAlarms(t, joinServerOf(t, c, len(all)%memcluster.Size, pid, mode))
				all = append(all, member)
				stops = append(stops, keepBroadcasting(t, member.Node))
			}
			for _, pid := range []fabric.PID{"old0", "old1", "old2"} {
				start(pid)
			}
			time.Sleep(3 * time.Second)

			// Each old member leaves while its replacement joins.
			for i, pid := range []fabric.PID{"new0", "new1", "new2"} {
				var leaving sync.WaitGroup
				old, stop := all[i], stops[i]
				leaving.Go(func() {
					stop()
					if err := old.Leave(t.Context()); err != nil {
						t.Errorf("%s leaves: %v", old.PID(), err)
					}
				})
				start(pid)
				leaving.Wait()
				time.Sleep(2 * time.Second)
			}
			for _, stop := range stops {
				stop()
			}
			time.Sleep(30 * time.Second)

			for _, member := range all {
				member.want(t)
			}
		})
	})
}

// The program loads its state after Join, and only then reads its inbox.
func TestEventWaitsUntilTheInboxIsRead(t *testing.T) {
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		logHandled(t, join(t, s, "coordinator"))
		a, link := joinLink(t, s, "a")
		var node *fabric.Node
		loseWith(t, a, link, func() {
			node = join(t, s, "b")
			time.Sleep(2 * time.Second)
			sendPattern(t, a, "b")
		})
		time.Sleep(10 * time.Second)

		b := logAlarms(t, node)
		time.Sleep(2 * time.Second)

		b.want(t, "a")
	})
}

// The members' event for the lost sender has come long before this broadcast.
func TestSenderWithoutALeaseExcusesNoMissingMember(t *testing.T) {
	natstest.Medium(t)
	inBothModes(t, func(t *testing.T, mode func(*fabric.Config)) {
		memcluster.Bubble(t, func(t *testing.T, c *memcluster.Cluster) {
			logHandled(t, joinServerOf(t, c, 1, "b", mode))
			a := joinServerOf(t, c, 0, "a", func(cfg *fabric.Config) {
				mode(cfg)
				cfg.URL = memcluster.URL(0)
				cfg.NATS = append(cfg.NATS, nats.IgnoreDiscoveredServers())
			})
			c.MoveLeaders(2)
			sendPattern(t, a, "b")
			time.Sleep(3 * time.Second)

			c.Isolate(0)
			c.ResetRoutes()
			time.Sleep(50 * time.Second)
			sendPattern(t, a, "b")
			time.Sleep(3 * time.Second)
			err := a.Leave(within(t, 20*time.Second))
			c.Heal()

			if lost, ok := errors.AsType[*fabric.DrainError](err); !ok || lost.Unacknowledged != 1 {
				t.Errorf("Leave returned %v, want a DrainError with one unacknowledged message", err)
			}
		})
	})
}

// The new member's first view can list a sender whose own last view lacks that member.
func TestLeaveDuringAJoinCausesNoEvent(t *testing.T) {
	natstest.Medium(t)
	for offset := 30 * time.Millisecond; offset <= 70*time.Millisecond; offset += 8 * time.Millisecond {
		natstest.RunBubble(t, fmt.Sprint("after ", offset), func(t *testing.T, s *natstest.Server) {
			joinFar := func(pid string) *fabric.Node {
				link := s.Link()
				link.Delay(10 * time.Millisecond)
				return join(t, s, pid, func(c *fabric.Config) { c.NATS = link.Options() })
			}
			logHandled(t, joinFar("coordinator"))
			a := joinFar("a")
			sendPattern(t, a, "b")
			time.Sleep(3 * time.Second)

			var leaving sync.WaitGroup
			leaving.Go(func() {
				time.Sleep(offset)
				_ = a.Leave(t.Context())
			})
			b := logAlarms(t, joinFar("b"))
			leaving.Wait()
			time.Sleep(8 * time.Second)

			b.want(t)
		})
	}
}

func TestSendsDuringLeaveCauseNoEvent(t *testing.T) {
	natstest.Medium(t)
	inBothModes(t, func(t *testing.T, mode func(*fabric.Config)) {
		for _, to := range []fabric.PID{"b", fabric.Everyone} {
			natstest.RunBubble(t, "to "+string(to), func(t *testing.T, s *natstest.Server) {
				b := logAlarms(t, join(t, s, "b"))
				a, link := joinLink(t, s, "a", mode)
				link.Delay(4 * time.Millisecond)
				sendPattern(t, a, "b")
				go func() {
					for a.Send(t.Context(), to, nil) == nil {
						time.Sleep(7 * time.Millisecond)
					}
				}()
				time.Sleep(time.Second)

				_ = a.Leave(t.Context()) // it may count the last messages
				time.Sleep(10 * time.Second)

				b.want(t)
			})
		}
	})
}

// keepBroadcasting broadcasts twenty times a second until stop is called.
func keepBroadcasting(t *testing.T, n *fabric.Node) (stop func()) {
	done := make(chan struct{})
	var running sync.WaitGroup
	running.Go(func() {
		for {
			select {
			case <-time.After(50 * time.Millisecond):
				_ = n.Broadcast(t.Context(), nil) // a member may have left
			case <-done:
				return
			}
		}
	})
	return sync.OnceFunc(func() {
		close(done)
		running.Wait()
	})
}
