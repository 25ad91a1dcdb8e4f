package fabric_test

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"strings"
	"testing"
	"time"

	"github.com/natsfabric/natsfabric/fabric"
	"github.com/natsfabric/natsfabric/internal/natstest"
)

// TestLeaveWithoutADeadline: the coordinator leaves over a cut link within a few leases,
// although its context never ends.
func TestLeaveWithoutADeadline(t *testing.T) {
	for name, away := range map[string]time.Duration{"at once": 0, "lease lapsed": 2 * ttl} {
		natstest.RunBubble(t, name, func(t *testing.T, s *natstest.Server) {
			a, link := joinLink(t, s, "a")
			time.Sleep(time.Second)
			link.Cut()
			time.Sleep(away)
			left := natstest.Go(func() error { return a.Leave(context.Background()) })
			if err := natstest.AwaitWithin(t, 3*ttl, "Leave to return", left); err == nil {
				t.Error("Leave over a cut link succeeded")
			}
		})
	}
}

// If nothing is wrong, a node that joins and leaves logs no warning.
func TestLeaveWarnsOfNothing(t *testing.T) {
	natstest.Slow(t)
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		join(t, s, "a")
		time.Sleep(time.Minute)
		var said bytes.Buffer
		for i := range 100 {
			n := join(t, s, fmt.Sprint("b", i), func(cfg *fabric.Config) {
				cfg.Logger = slog.New(slog.NewTextHandler(&said, &slog.HandlerOptions{Level: slog.LevelWarn}))
			})
			time.Sleep(time.Duration(i) * 20 * time.Millisecond)
			leave(t, n)
		}
		if said.Len() > 0 {
			t.Errorf("members that left said\n%s", said.String())
		}
	})
}

// TestDrainWithALongLease checks that Drain does not wait for an unavailable server once its context has
// ended, however long the lease is.
func TestDrainWithALongLease(t *testing.T) {
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		a, link := joinLink(t, s, "a", leaseOf(fabric.MaxLease))
		link.Cut()
		ctx, began := within(t, time.Second), time.Now()
		if err := a.Drain(ctx); !errors.Is(err, context.DeadlineExceeded) {
			t.Errorf("Drain = %v, want the cause of ctx's end", err)
		}
		if took := time.Since(began); took > 4*time.Second {
			t.Errorf("Drain took %v, of which ctx left it one second", took)
		}
	})
}

// There is nothing to give the PID back in.
func TestLeaveWithoutABucket(t *testing.T) {
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		n := join(t, s, "a")
		deleteBucket(t, s)
		began := time.Now()
		err := n.Leave(within(t, time.Minute))
		if took := time.Since(began); err != nil || took > 2*time.Second {
			t.Errorf("Leave = %v after %v", err, took)
		}
	})
}

// After a signal, the context of signal.NotifyContext is canceled. A node that leaves with that context
// must still release its PID, and must return quickly if the server is unavailable.
func TestLeaveWithCanceledContext(t *testing.T) {
	for how, part := range map[string]func(*fabric.Node, context.Context) error{
		"Leave": (*fabric.Node).Leave, "Drain": (*fabric.Node).Drain,
	} {
		natstest.RunBubble(t, how, func(t *testing.T, s *natstest.Server) {
			ended, stop := context.WithCancel(t.Context())
			stop()
			a := join(t, s, "a")
			if err := part(a, ended); err != nil {
				t.Errorf("%s = %v", how, err)
			}
			began := time.Now()
			b, link := joinLink(t, s, "a") // the same PID
			if took := time.Since(began); took > ttl/2 {
				t.Errorf("the PID was free after %v: it was left to its lease", took)
			}
			link.Cut()
			began = time.Now()
			if err := part(b, ended); err == nil {
				t.Errorf("%s over a cut link succeeded", how)
			}
			if took := time.Since(began); took > 2*ttl {
				t.Errorf("%s over a cut link took %v", how, took)
			}
		})
	}
}

// TestDrainOfASender checks that Drain does not wait indefinitely for a program that never receives, and
// counts the messages that were sent to it. A program that was about to receive still has time to start.
func TestDrainOfASender(t *testing.T) {
	for name, begins := range map[string]bool{"never receives": false, "begins to": true} {
		natstest.RunBubble(t, name, func(t *testing.T, s *natstest.Server) {
			a, _, b := joinTwo(t, s)
			mustSendMsg(t, t.Context(), a, &fabric.Message{To: fabric.Everyone, Mode: fabric.Acked})
			stream := mustOpen(t, t.Context(), a, "b", "x", -1)
			defer stream.Abort()
			natstest.Must(stream.Write([]byte("x")))(t)
			time.Sleep(time.Second) // b has got the stream: a drain refuses later ones
			if begins {
				time.AfterFunc(3*time.Second, func() {
					go b.Handle(t.Context(), 1, accept)
					if in, err := b.AcceptStream(t.Context()); err == nil {
						in.Close()
					}
				})
			}
			began := time.Now()
			err := b.Drain(within(t, time.Hour))
			e, lost := errors.AsType[*fabric.DrainError](err)
			if took := time.Since(began); took > 6*time.Second || lost == begins || lost && e.Unhandled != 2 {
				t.Errorf("Drain = %v after %v", err, took)
			}
		})
	}
}

// Drain does not wait for handlers whose context was canceled, and counts the messages that they leave. It
// does wait for a handler that replaces them.
func TestDrainWithoutReceivers(t *testing.T) {
	for name, successor := range map[string]bool{"nobody": false, "another": true} {
		natstest.RunBubble(t, name, func(t *testing.T, s *natstest.Server) {
			a, _, b := joinTwo(t, s)
			handled := 0
			handle := func(context.Context, *fabric.Message) ([]byte, error) { handled++; return nil, nil }
			ctx, stop := context.WithCancel(t.Context())
			first := natstest.Go(func() error { return b.Handle(ctx, 1, handle) })
			time.Sleep(time.Second)
			stop()
			<-first
			for range 3 {
				mustFast(t, t.Context(), a, "b", nil) // the node would confirm no other mode
			}
			time.Sleep(time.Millisecond)
			began := time.Now()
			drained := natstest.Go(func() error { return b.Drain(within(t, time.Minute)) })
			if successor {
				time.Sleep(50 * time.Millisecond)
				go b.Handle(t.Context(), 1, handle)
			}
			err := <-drained
			if took := time.Since(began); took > time.Second {
				t.Errorf("Drain took %v", took)
			}
			if e, lost := errors.AsType[*fabric.DrainError](err); successor && (err != nil || handled != 3) || !successor && (!lost || e.Unhandled != 3) {
				t.Errorf("Drain = %v, and %d messages were handled", err, handled)
			}
		})
	}
}

// If a program stops calling Receive without a word, the log says what Drain waits for.
func TestDrainSaysWhatItWaitsFor(t *testing.T) {
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		told := make(chan string, 1)
		n := join(t, s, "a", func(c *fabric.Config) { c.Logger = linesWith(told, "drain is still waiting") })
		for range 2 {
			mustSend(t, t.Context(), n, "a", nil)
		}
		receiveMail(t, n)
		go func() { _ = n.Drain(t.Context()) }()
		if line := natstest.Await(t, "a line of the log", told); !strings.Contains(line, `"unhandled messages and streams"=1`) {
			t.Errorf("the log says %s, want one message that is not handled", line)
		}
		receiveMail(t, n) // ends Drain
	})
}

// The sender of each of these messages got nil, so it will not send it again.
func TestShutdownHidesNoAcceptedMessage(t *testing.T) {
	natstest.Medium(t)
	modes := []fabric.Mode{fabric.Fast, fabric.Reliable, fabric.Acked}
	joinWithMessages := func(t *testing.T, s *natstest.Server) *fabric.Node {
		a, _, b := joinTwo(t, s)
		for _, mode := range modes {
			mustSendMsg(t, t.Context(), a, &fabric.Message{To: "b", Mode: mode})
			mustFlush(t, t.Context(), a)
		}
		return b
	}

	natstest.RunBubble(t, "Leave keeps it", func(t *testing.T, s *natstest.Server) {
		n := joinWithMessages(t, s)
		natstest.Must(n.Receive(t.Context()))(t) // Leave reports an inbox that was never read
		natstest.Check(t, n.Leave(t.Context()))
		for _, want := range modes[1:] {
			if m, err := n.Receive(t.Context()); err != nil || m.Mode != want {
				t.Errorf("Receive = %v, %v, want a message of mode %v", m, err, want)
			}
		}
	})
	natstest.RunBubble(t, "Drain counts it", func(t *testing.T, s *natstest.Server) {
		n := joinWithMessages(t, s)
		go n.Handle(t.Context(), 1, func(context.Context, *fabric.Message) ([]byte, error) {
			time.Sleep(time.Second)
			return nil, fabric.ErrDraining
		})
		err := n.Drain(t.Context())
		if lost, ok := errors.AsType[*fabric.DrainError](err); !ok || lost.Unhandled != len(modes) {
			t.Errorf("Drain = %v, want %d unhandled messages", err, len(modes))
		}
	})
}
