package fabric_test

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/natsfabric/natsfabric/election"
	"github.com/natsfabric/natsfabric/fabric"
	"github.com/natsfabric/natsfabric/internal/natstest"
	"github.com/natsfabric/natsfabric/lock"
)

// unfinishedAtLeave calls Leave, and returns its counts.
func unfinishedAtLeave(ctx context.Context, t *testing.T, n *fabric.Node) fabric.DrainError {
	t.Helper()
	err := n.Leave(ctx)
	if lost, ok := errors.AsType[*fabric.DrainError](err); ok {
		return *lost
	}
	natstest.Check(t, err)
	return fabric.DrainError{}
}

func TestLeaveFinishesTheBacklogOfARunningReader(t *testing.T) {
	for reader, read := range inboxReaders {
		natstest.RunBubble(t, reader, func(t *testing.T, s *natstest.Server) {
			a, _, b := joinTwo(t, s)
			var handled handledLog
			defer read.start(t, b, handled.handler(200*time.Millisecond))()
			sent := sendNumbered(t, a, fabric.Reliable, 20)
			natstest.Check(t, a.Flush(t.Context()))

			natstest.Check(t, b.Leave(t.Context()))

			if got := handled.get(); !slices.Equal(got, sent) {
				t.Errorf("handled %q, want %q", got, sent)
			}
		})
	}
}

func TestLeaveReportsWhatIsLeftAtBothEnds(t *testing.T) {
	natstest.Medium(t)
	const count = 50
	for reader, read := range inboxReaders {
		for _, mode := range []fabric.Mode{fabric.Acked, fabric.Reliable} {
			for _, canceled := range []bool{false, true} {
				natstest.RunBubble(t, fmt.Sprint(reader, "/", mode, "/canceled=", canceled), func(t *testing.T, s *natstest.Server) {
					capture, warnings := captureLines("left with unfinished messages")
					a, _, b := joinTwo(t, s, capture)
					var handled handledLog
					stop := sync.OnceFunc(read.start(t, b, handled.handler(700*time.Millisecond)))
					defer stop()
					sendNumbered(t, a, mode, count)
					natstest.Check(t, a.Flush(t.Context()))

					if canceled {
						stop()
					}
					lost := unfinishedAtLeave(t.Context(), t, b)
					if want := count - len(handled.get()); lost.Unhandled != want || want == 0 {
						t.Errorf("Leave counts %d unhandled messages, want %d, and not 0", lost.Unhandled, want)
					}
					if got := len(warnings()); got != 1 {
						t.Errorf("Leave has logged %d warnings, want 1", got)
					}

					time.Sleep(time.Second) // a loop's last message ends after Leave
					if got, want := int(a.Stats().Undeliverable), count-len(handled.get()); got != want {
						t.Errorf("the sender has learned of %d messages, want %d", got, want)
					}
				})
			}
		}
	}
}

func TestLeaveReportsWhatReceiveHasLeft(t *testing.T) {
	const count = 3
	onOneAndThreeServers(t, func(t *testing.T, join func(fabric.Config) *fabric.Node) {
		a := join(fabric.Config{PID: "a"})
		for _, row := range []struct {
			name          string
			timeout       time.Duration // of the context, unless it is 0
			waitsInVain   bool          // the context ends during the last call
			canceledLater bool
			wantReported  bool // otherwise Receive must return the messages after Leave
		}{
			{name: "the call is canceled", waitsInVain: true, wantReported: true},
			{name: "the call times out", timeout: time.Millisecond, waitsInVain: true, wantReported: true},
			{name: "the context is canceled between two calls", canceledLater: true, wantReported: true},
			{name: "the context is live"},
			{name: "each call has a timeout", timeout: time.Minute, canceledLater: true},
		} {
			b := join(fabric.Config{PID: "b"})
			await(t, a, "a", "b")
			parent := t.Context()
			if row.timeout > 0 {
				parent = within(t, row.timeout)
			}
			ctx, cancel := context.WithCancel(parent)
			defer cancel()
			if row.waitsInVain {
				time.AfterFunc(time.Second, cancel)
			} else {
				sendNumbered(t, a, fabric.Acked, 1)
			}
			b.Receive(ctx)
			sendNumbered(t, a, fabric.Acked, count)
			if row.canceledLater {
				cancel()
			}

			before := a.Stats().Undeliverable
			lost := unfinishedAtLeave(t.Context(), t, b)
			await(t, a, "a")
			time.Sleep(time.Second)

			wantLost, left := 0, 0
			if row.wantReported {
				wantLost = count
			}
			for _, err := range b.Messages(t.Context()) {
				if err == nil {
					left++
				}
			}
			if lost.Unhandled != wantLost {
				t.Errorf("%s: Leave counts %d unhandled messages, want %d", row.name, lost.Unhandled, wantLost)
			}
			if got := int(a.Stats().Undeliverable - before); got != wantLost {
				t.Errorf("%s: the sender has learned of %d messages, want %d", row.name, got, wantLost)
			}
			if left != count-wantLost {
				t.Errorf("%s: %d messages are left in the inbox, want %d", row.name, left, count-wantLost)
			}
			a.Flush(t.Context()) // takes the reports, which would fail its own Leave
		}
	})
}

// A pooledContext is that of a web framework, which reuses it when its handler has returned.
type pooledContext struct{ context.Context }

func TestLeaveUsesNoContextOfAnEarlierReceive(t *testing.T) {
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		a, _, b := joinTwo(t, s)
		sendNumbered(t, a, fabric.Acked, 2)
		request := &pooledContext{t.Context()}
		natstest.Must(b.Receive(request))(t)

		reused, cancel := context.WithCancel(t.Context())
		cancel()
		request.Context = reused

		if lost := unfinishedAtLeave(t.Context(), t, b); lost.Unhandled != 0 {
			t.Errorf("Leave has removed %d messages from the inbox, want none", lost.Unhandled)
		}
	})
}

func TestSenderLearnsOfAnInterruptedHandler(t *testing.T) {
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		a, _, b := joinTwo(t, s)
		defer inboxReaders["Handle"].start(t, b, func(ctx context.Context, m *fabric.Message) ([]byte, error) {
			m.ID = 0 // as a handler does that forwards m
			<-ctx.Done()
			return nil, nil
		})()
		mustSendMsg(t, t.Context(), a, &fabric.Message{To: "b", ID: 7, Mode: fabric.Reliable})
		natstest.Check(t, a.Flush(t.Context()))

		if got := unfinishedAtLeave(t.Context(), t, b).Unhandled; got != 1 {
			t.Errorf("Leave counts %d unhandled messages, want 1", got)
		}

		err := a.Flush(t.Context())
		if report, _ := errors.AsType[fabric.Undeliverable](err); report.ID != 7 || !errors.Is(err, fabric.ErrUnknownOutcome) {
			t.Errorf("Flush = %v, want ErrUnknownOutcome for the message 7", err)
		}
	})
}

// underLock returns a handler that calls f under the lock "stock".
func underLock(locks *lock.Locker, f handlerFunc) handlerFunc {
	return func(ctx context.Context, m *fabric.Message) ([]byte, error) {
		return nil, locks.Do(ctx, "stock", func(ctx context.Context, _ *lock.Lock) error {
			_, err := f(ctx, m)
			return err
		})
	}
}

func TestLeaveReportsMessagesThatGetNoLock(t *testing.T) {
	const count = 5
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		a, _, b := joinTwo(t, s)
		locks := natstest.Must(lock.New(b, lock.Config{}))(t)
		var handled handledLog
		defer inboxReaders["Handle"].start(t, b, underLock(locks, handled.handler(200*time.Millisecond)))()
		sendNumbered(t, a, fabric.Acked, count)

		lost := unfinishedAtLeave(t.Context(), t, b)

		time.Sleep(time.Second)
		want := count - len(handled.get())
		if lost.Unhandled != want {
			t.Errorf("Leave counts %d unhandled messages, want %d", lost.Unhandled, want)
		}
		if got := int(a.Stats().Undeliverable); got != want {
			t.Errorf("the sender has learned of %d messages, want %d", got, want)
		}
	})
}

func TestLeaveReleasesItsCallersLockForTheHandlers(t *testing.T) {
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		a, _, b := joinTwo(t, s)
		locks := natstest.Must(lock.New(b, lock.Config{}))(t)
		var handled handledLog
		handling, cancel := context.WithCancel(t.Context())
		defer cancel()

		// The handler has been asked to finish, and waits for the lock of Leave's caller.
		err := locks.Do(t.Context(), "stock", func(context.Context, *lock.Lock) error {
			go b.Handle(handling, 1, underLock(locks, handled.handler(0)))
			sendNumbered(t, a, fabric.Acked, 1)
			time.Sleep(time.Second) // until the handler has asked for the lock
			cancel()
			return b.Leave(t.Context())
		})

		natstest.Check(t, err)
		if got := len(handled.get()); got != 1 {
			t.Errorf("%d messages were handled, want 1", got)
		}
	})
}

func TestLeaveReportsAnUnreadInboxUnlessItDrops(t *testing.T) {
	for name, row := range map[string]struct {
		policy fabric.Policy
		mode   fabric.Mode
		want   int
	}{
		"Acked":      {policy: fabric.Block, mode: fabric.Acked, want: 2},
		"Reliable":   {policy: fabric.Block, mode: fabric.Reliable, want: 2},
		"Reject":     {policy: fabric.Reject, mode: fabric.Acked, want: 2},
		"Fast":       {policy: fabric.Block, mode: fabric.Fast, want: 0},
		"DropNewest": {policy: fabric.DropNewest, mode: fabric.Acked, want: 0},
	} {
		natstest.RunBubble(t, name, func(t *testing.T, s *natstest.Server) {
			a, _, b := joinTwo(t, s, func(c *fabric.Config) { c.Inbox.OnFull = row.policy })
			sendNumbered(t, a, row.mode, 2)
			time.Sleep(time.Second) // until they are in the inbox, and confirmed

			lost := unfinishedAtLeave(t.Context(), t, b)

			time.Sleep(time.Second)
			if lost.Unhandled != row.want {
				t.Errorf("Leave counts %d unhandled messages, want %d", lost.Unhandled, row.want)
			}
			if got := int(a.Stats().Undeliverable); got != row.want {
				t.Errorf("the sender has learned of %d messages, want %d", got, row.want)
			}
		})
	}
}

func TestLeaveGivesUpOnAHandlerThatIgnoresItsContext(t *testing.T) {
	for _, reader := range []string{"Handle", "HandleByKey"} {
		natstest.RunBubble(t, reader, func(t *testing.T, s *natstest.Server) {
			a, _, b := joinTwo(t, s)
			defer inboxReaders[reader].start(t, b, new(handledLog).handler(time.Minute))()
			sendNumbered(t, a, fabric.Acked, 3)

			began := time.Now()
			lost := unfinishedAtLeave(t.Context(), t, b)

			if took := time.Since(began); took > fabric.DefaultFinishTimeout+2*time.Second {
				t.Errorf("Leave has taken %v, want about a second more than FinishTimeout", took)
			}
			if lost.Unhandled != 3 {
				t.Errorf("Leave counts %d unhandled messages, want 3", lost.Unhandled)
			}
		})
	}
}

func TestHandlerMayCallLeave(t *testing.T) {
	for name, leave := range map[string]func(own, other context.Context, n *fabric.Node) error{
		"with its context":     func(own, _ context.Context, n *fabric.Node) error { return n.Leave(own) },
		"with another context": func(_, other context.Context, n *fabric.Node) error { return n.Leave(other) },
		"through a goroutine": func(own, _ context.Context, n *fabric.Node) error {
			return <-natstest.Go(func() error { return n.Leave(own) })
		},
	} {
		natstest.RunBubble(t, name, func(t *testing.T, s *natstest.Server) {
			a, _, b := joinTwo(t, s)
			sendNumbered(t, a, fabric.Fast, 1)

			left := make(chan error, 1)
			defer inboxReaders["HandleByKey"].start(t, b, func(ctx context.Context, _ *fabric.Message) ([]byte, error) {
				left <- leave(fabric.Held(ctx), t.Context(), b)
				return nil, nil
			})()

			natstest.Check(t, natstest.AwaitWithin(t, 10*time.Second, "Leave", left))
		})
	}
}

func TestLeaderThatCallsLeaveDoesNotWaitForItself(t *testing.T) {
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		node := join(t, s, "a")
		e := natstest.Must(election.New(node, election.Config{Name: "billing"}))(t)
		ctx, cancel := context.WithCancel(t.Context())

		natstest.AwaitWithin(t, 10*time.Second, "Lead", natstest.Go(func() error {
			return e.Lead(ctx, func(ctx context.Context, _ *election.Term) error {
				cancel()
				return node.Leave(ctx)
			})
		}))
	})
}

func TestLeaveWaitsForItsOwnAcknowledgements(t *testing.T) {
	for name, row := range map[string]struct {
		outage time.Duration
		want   int
	}{
		"the receiver reconnects": {outage: time.Second},
		"the receiver stays away": {outage: time.Minute, want: 3},
	} {
		natstest.RunBubble(t, name, func(t *testing.T, s *natstest.Server) {
			link := s.Link()
			a := join(t, s, "a")
			b := join(t, s, "b", func(c *fabric.Config) { c.NATS = link.Options() })
			var handled handledLog
			defer inboxReaders["Handle"].start(t, b, handled.handler(0))()
			link.Sever()
			defer link.Heal()
			defer time.AfterFunc(row.outage, link.Heal).Stop()

			sendNumbered(t, a, fabric.Reliable, 3)
			lost := unfinishedAtLeave(t.Context(), t, a)

			if lost.Unacknowledged != row.want {
				t.Errorf("Leave counts %d unacknowledged messages, want %d", lost.Unacknowledged, row.want)
			}
			time.Sleep(time.Millisecond)
			if got := len(handled.get()); got != 3-row.want {
				t.Errorf("%d messages were handled, want %d", got, 3-row.want)
			}
		})
	}
}

func TestLeaveAdvisesALongerWaitOnlyIfItsTimeRanOut(t *testing.T) {
	for name, row := range map[string]struct {
		crashed    bool // otherwise the receiver is connected, but does not respond
		wantAdvice string
		wrong      string
	}{
		"the receiver has crashed": {crashed: true, wantAdvice: "have crashed", wrong: "FinishTimeout"},
		"the receiver is paused":   {wantAdvice: "raise FinishTimeout", wrong: "handlers"},
	} {
		natstest.RunBubble(t, name, func(t *testing.T, s *natstest.Server) {
			senderLink, receiverLink := s.Link(), s.Link()
			a := join(t, s, "a", func(c *fabric.Config) {
				c.NATS = senderLink.Options()
				c.FinishTimeout = time.Second
			})
			join(t, s, "b", func(c *fabric.Config) { c.NATS = receiverLink.Options() })
			await(t, a, "a", "b")
			receiverLink.Cut()
			defer receiverLink.Heal()
			natstest.Check(t, a.Broadcast(t.Context(), nil))
			if row.crashed { // together with the sender's server, so the broadcast may be lost
				time.Sleep(10 * time.Millisecond)
				receiverLink.Sever()
				senderLink.Kill()
				time.Sleep(5 * time.Second)
			}

			lost := unfinishedAtLeave(t.Context(), t, a)

			if lost.Unacknowledged != 1 {
				t.Fatalf("Leave counts %d unacknowledged messages, want 1", lost.Unacknowledged)
			}
			if got := lost.Error(); !strings.Contains(got, row.wantAdvice) || strings.Contains(got, row.wrong) {
				t.Errorf("Leave = %q, want %q and not %q", got, row.wantAdvice, row.wrong)
			}
		})
	}
}

func TestLeaveReleasesThePIDAfterSlowReports(t *testing.T) {
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		link := s.Link()
		a := join(t, s, "a", func(c *fabric.Config) {
			c.OnUndeliverable = func(fabric.Undeliverable) { time.Sleep(400 * time.Millisecond) }
		})
		join(t, s, "b", func(c *fabric.Config) { c.NATS = link.Options() })
		link.Cut()
		defer link.Heal()
		sendNumbered(t, a, fabric.Reliable, 3)

		err := a.Leave(within(t, time.Second))

		if errors.Is(err, context.DeadlineExceeded) {
			t.Errorf("Leave = %v, want only the unacknowledged messages", err)
		}
		join(t, s, "a")
	})
}

func TestLeaveReleasesThePIDAfterASlowHandler(t *testing.T) {
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		a, _, b := joinTwo(t, s)
		defer inboxReaders["Handle"].start(t, b, func(ctx context.Context, m *fabric.Message) ([]byte, error) {
			return handlerTaking(time.Minute)(fabric.Held(ctx), m)
		})()
		sendNumbered(t, a, fabric.Fast, 1)
		time.Sleep(time.Second)

		natstest.Check(t, b.Leave(within(t, time.Second)))
	})
}

// Several workers wait for the same timer. If one of them waited for a mutex instead, fake time would
// stand still.
func TestServeStopsWhileItsServerIsSilent(t *testing.T) {
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		link := s.Link()
		b := join(t, s, "b", func(c *fabric.Config) { c.NATS = link.Options() })
		ctx, cancel := context.WithCancel(t.Context())
		result := natstest.Go(func() error { return b.Serve(ctx, "stock", 4, new(handledLog).handler(0)) })
		time.Sleep(time.Second)

		link.Cut()
		defer link.Heal()
		cancel()

		natstest.AwaitWithin(t, 5*time.Second, "Serve", result)
	})
}
