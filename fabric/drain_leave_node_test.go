package fabric_test

import (
	"context"
	"errors"
	"testing"
	"time"

	"github.com/nats-io/nats.go"

	"github.com/natsfabric/natsfabric/fabric"
	"github.com/natsfabric/natsfabric/internal/natstest"
	"github.com/natsfabric/natsfabric/lock"
)

// A leavingNode drains while its loop over Messages has a message, and while it has work under a
// lock. Its peer has an inbox for 100 messages, which nothing reads.
type leavingNode struct {
	t              *testing.T
	node, witness  *fabric.Node
	link, peerLink *natstest.Link
	work           context.Context // that of the lock, with which the node can still send
}

func (l *leavingNode) send(count int, to fabric.PID, mode fabric.Mode) {
	for range count {
		if err := l.node.SendMsg(l.work, &fabric.Message{To: to, Mode: mode}); err != nil {
			l.t.Errorf("send to %s: %v", to, err)
		}
	}
	time.Sleep(100 * time.Millisecond)
}

// reconnect loses what is in transit.
func (l *leavingNode) reconnect() {
	l.link.Kill()
	l.link.Heal()
	time.Sleep(time.Second)
}

// missBroadcasts lets the peer return from an absence in which it has missed count broadcasts.
func (l *leavingNode) missBroadcasts(count int) {
	l.peerLink.Sever()
	time.Sleep(10 * time.Millisecond)
	l.witness.SendMsg(l.t.Context(), &fabric.Message{To: "peer", Mode: fabric.Fast}) // the bounce removes the peer from the view
	time.Sleep(time.Second)

	l.send(count, fabric.Everyone, fabric.Reliable)
	l.peerLink.Heal()
	for range l.node.Changes(l.work) {
		if len(l.node.View().Members) == 3 {
			break
		}
	}
	time.Sleep(time.Second)
}

// A program may call Leave as soon as its loop has finished, or after a second signal. Drain then
// reports everything that is lost, and nothing else.
func TestLeaveEndsDrainThatWaitedForLoop(t *testing.T) {
	natstest.Medium(t)
	withCallback := func(c *fabric.Config) { c.OnUndeliverable = func(fabric.Undeliverable) {} }
	const missed = 600 // more than a link's window

	for _, tc := range []struct {
		name string
		tune func(*fabric.Config)
		work func(*leavingNode)
		want fabric.DrainError // without Err, Drain must return nil

		// replayed means that the messages in the peer's inbox are not among want.Unacknowledged.
		replayed bool
	}{{
		name: "a Fast message arrives",
		work: func(l *leavingNode) { l.send(1, "peer", fabric.Fast) },
	}, {
		name: "a Reliable message arrives",
		work: func(l *leavingNode) { l.send(1, "peer", fabric.Reliable) },
	}, {
		name: "the connection breaks before a Fast message",
		work: func(l *leavingNode) {
			l.reconnect()
			l.send(1, "peer", fabric.Fast)
		},
	}, {
		name: "the connection breaks after a Fast message",
		work: func(l *leavingNode) {
			l.link.Cut()
			l.send(1, "peer", fabric.Fast)
			l.reconnect()
		},
		want: fabric.DrainError{Err: fabric.ErrUnknownOutcome},
	}, {
		name: "the connection breaks after a Fast message, and stays down",
		work: func(l *leavingNode) {
			l.link.Cut()
			l.send(1, "peer", fabric.Fast)
			l.link.Kill()
		},
		want: fabric.DrainError{Err: fabric.ErrUnknownOutcome},
	}, {
		name: "the connection breaks after a Fast message, and may not reconnect",
		tune: func(c *fabric.Config) { c.NATS = append(c.NATS, nats.NoReconnect()) },
		work: func(l *leavingNode) {
			l.link.Cut()
			l.send(1, "peer", fabric.Fast)
			l.link.Kill()
		},
		want: fabric.DrainError{Err: fabric.ErrUnknownOutcome},
	}, {
		name: "messages wait in the offline buffer",
		tune: func(c *fabric.Config) { c.Offline = fabric.Offline{Messages: 10, TTL: time.Hour} },
		work: func(l *leavingNode) {
			l.link.Sever()
			time.Sleep(100 * time.Millisecond)
			l.send(3, "peer", fabric.Fast)
		},
		want: fabric.DrainError{Unsent: 3, Err: fabric.ErrClosed},
	}, {
		name: "the receiver is cut off",
		work: func(l *leavingNode) {
			l.peerLink.Cut()
			l.send(3, "peer", fabric.Reliable)
		},
		want: fabric.DrainError{Unacknowledged: 3, Err: fabric.ErrClosed},
	}, {
		name: "missed broadcasts are replayed",
		work: func(l *leavingNode) { l.missBroadcasts(3) },
	}, {
		name: "broadcasts await a replay",
		work: func(l *leavingNode) { l.missBroadcasts(missed) },
		want: fabric.DrainError{Unacknowledged: missed, Err: fabric.ErrClosed}, replayed: true,
	}, {
		name: "broadcasts await a replay, with OnUndeliverable",
		tune: withCallback,
		work: func(l *leavingNode) { l.missBroadcasts(missed) },
		want: fabric.DrainError{Unacknowledged: missed, Err: fabric.ErrClosed}, replayed: true,
	}, {
		name: "the receiver does not exist",
		work: func(l *leavingNode) { l.send(3, "absent", fabric.Fast) },
		want: fabric.DrainError{Undeliverable: 3, Err: fabric.ErrClosed},
	}, {
		name: "OnUndeliverable has reported that",
		tune: withCallback,
		work: func(l *leavingNode) { l.send(3, "absent", fabric.Fast) },
	}, {
		name: "OnUndeliverable is still busy with the first message",
		tune: func(c *fabric.Config) {
			c.OnUndeliverable = func(fabric.Undeliverable) { time.Sleep(5 * time.Second) }
		},
		work: func(l *leavingNode) { l.send(3, "absent", fabric.Fast) },
		want: fabric.DrainError{Undeliverable: 2, Err: fabric.ErrClosed},
	}, {
		name: "messages to the node itself are not handled",
		work: func(l *leavingNode) { l.send(3, "node", fabric.Reliable) },
		want: fabric.DrainError{Unhandled: 3, Err: fabric.ErrClosed},
	}} {
		natstest.RunBubble(t, tc.name, func(t *testing.T, s *natstest.Server) {
			longLease := func(c *fabric.Config) { c.Lease = 15 * time.Second }
			l := &leavingNode{t: t, witness: join(t, s, "witness", longLease)}
			go l.witness.Handle(t.Context(), 1, accept)
			var peer *fabric.Node
			peer, l.peerLink = joinLink(t, s, "peer", smallInbox, longLease)
			defer l.peerLink.Heal()
			l.node, l.link = joinLink(t, s, "node", longLease, func(c *fabric.Config) {
				c.FinishTimeout = time.Minute
				if tc.tune != nil {
					tc.tune(c)
				}
			})

			mustSend(t, t.Context(), peer, "node", nil)
			go loopOverMessages(t.Context(), l.node, func(*fabric.Message) { <-t.Context().Done() })
			locker := natstest.Must(lock.New(l.node, lock.Config{}))(t)
			worked := make(chan struct{})
			go locker.Do(t.Context(), "order", func(ctx context.Context, _ *lock.Lock) error {
				defer close(worked)
				time.Sleep(4 * time.Second) // until Drain waits for the loop
				l.work = ctx
				tc.work(l)
				return nil
			})
			time.Sleep(3 * time.Second)

			drained := natstest.Go(func() error { return l.node.Drain(t.Context()) })
			<-worked
			l.node.Leave(within(t, time.Second))
			err := <-drained

			want := tc.want
			if tc.replayed {
				want.Unacknowledged -= int(peer.Stats().Waiting)
			}
			checkDrainError(t, err, want)
		})
	}
}

// checkDrainError checks that err has the counts of want, and matches its Err.
func checkDrainError(t *testing.T, err error, want fabric.DrainError) {
	t.Helper()
	if want.Err == nil {
		natstest.Check(t, err)
		return
	}

	lost, ok := errors.AsType[*fabric.DrainError](err)
	if !ok || !errors.Is(lost, want.Err) {
		t.Fatalf("Drain = %v, want %v", err, &want)
	}
	want.Err = lost.Err
	if got := lost.Error(); got != want.Error() {
		t.Errorf("Drain = %s, want %v", got, &want)
	}
}
