package fabric

import (
	"errors"
	"fmt"
	"log/slog"
	"testing"
	"testing/synctest"
	"time"

	"github.com/nats-io/nats.go"

	"github.com/natsfabric/natsfabric/internal/messaging/publish"
	"github.com/natsfabric/natsfabric/internal/natstest"
	"github.com/natsfabric/natsfabric/internal/protocol/wire"
)

// startLinked is startNode on a link that can be cut. Nothing tells the node of a new
// connection.
func startLinked(t *testing.T, s *natstest.Server, pid PID, mod func(*transportConfig)) (*Node, *natstest.Link) {
	t.Helper()
	l := s.Link()
	nc := s.Connect(append(l.Options(), nats.ReconnectBufSize(-1))...)
	return startNode(t, nc, pid, nil, mod), l
}

// connected waits until the node's connection is there, or is not.
func connected(n *Node, want bool) {
	for n.transport.nc.IsConnected() != want {
		time.Sleep(time.Millisecond) // in fake time
	}
}

// TestOfflineOrder: what is sent while a batch finds the connection broken, and when it is
// back before the batch is through, comes behind that.
func TestOfflineOrder(t *testing.T) {
	for _, back := range []bool{false, true} {
		natstest.RunBubble(t, fmt.Sprint("back=", back), func(t *testing.T, s *natstest.Server) {
			hook := func() {}
			a, l := startLinked(t, s, "a", func(c *transportConfig) {
				c.offline.TTL = time.Minute
				c.logger = natstest.OnLog(func(r slog.Record) {
					if r.Level == slog.LevelWarn {
						hook()
					}
				})
			})
			b := startNode(t, s.Connect(), "b", nil, nil)
			send := func(id uint64, ttl time.Duration) {
				t.Helper()
				// A header has each be a packet of its own.
				m := Message{To: "b", ID: id, TTL: ttl, Header: nats.Header{"K": {"v"}}}
				if err := a.SendMsg(t.Context(), &m); err != nil {
					t.Errorf("message %d: %v", id, err)
				}
			}
			out := a.transport.out
			release := out.Hold()
			send(1, 0)
			// This failure is logged between the first and the second.
			natstest.Check(t, out.Post(out.RepliesTo("b"), &publish.Outgoing{Kind: wire.KindReply, ID: 1, Secret: wire.Random(wire.SecretLen)}))
			send(2, 0)
			send(3, 0)
			l.Sever()
			connected(a, false)
			want := []uint64{1, 2, 3, 4, 6}
			hook = func() {
				hook = func() {}
				send(4, 0)
				if back {
					want = []uint64{1, 2, 3, 4, 5, 6}
					l.Heal()
					connected(a, true)
					send(5, -1)
				}
			}
			release()
			for !out.Idle() {
				time.Sleep(time.Millisecond) // in fake time
			}
			l.Heal()
			connected(a, true)
			send(6, -1) // before the node is told
			a.transport.outcomes.handleReconnect()
			for _, id := range want {
				if m := receive(t, b); m.ID != id {
					t.Errorf("received %d, want %d", m.ID, id)
				}
			}
		})
	}
}

// TestOfflineControl checks that a buffered message's TTL does not restart when a connection other than the
// one it waits for reconnects.
func TestOfflineControl(t *testing.T) {
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		began := time.Now()
		var lapsed []time.Duration
		a, l := startLinked(t, s, "a", func(c *transportConfig) {
			c.offline.TTL = 10 * time.Second
			c.onUndeliverable = func(u Undeliverable) {
				if !errors.Is(u, ErrDisconnected) {
					t.Errorf("told %v", u)
				}
				lapsed = append(lapsed, time.Since(began).Round(time.Second))
			}
		})
		l.Sever()
		connected(a, false)
		began = time.Now()
		mustSend(t, t.Context(), a, "b", nil)
		for range 5 {
			time.Sleep(4 * time.Second)
			a.transport.outcomes.handleReconnect() // the control connection is
		}
		synctest.Wait()
		if fmt.Sprint(lapsed) != "[10s]" {
			t.Errorf("lapsed after %v, want 10s", lapsed)
		}
	})
}

// TestFlushControl: a Flush is not ended, nor its answer doubted, when some connection is
// back that is not the one it waits for.
func TestFlushControl(t *testing.T) {
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		a, l := startLinked(t, s, "a", nil)
		b := startNode(t, s.Connect(), "b", nil, nil)
		l.CutReplies()
		mustSend(t, t.Context(), a, "b", nil)
		flushed := natstest.Go(func() error { return a.Flush(t.Context()) })
		time.Sleep(time.Second)
		a.transport.outcomes.handleReconnect() // the control connection is
		time.Sleep(time.Second)
		l.Heal()
		natstest.Check(t, <-flushed)
		receive(t, b)
	})
}
