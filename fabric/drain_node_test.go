package fabric_test

import (
	"context"
	"errors"
	"fmt"
	"io"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/natsfabric/natsfabric/fabric"
	"github.com/natsfabric/natsfabric/internal/base/pause"
	"github.com/natsfabric/natsfabric/internal/natstest"
)

// TestDrain: what was sent arrives and what came is handled, a broken connection
// notwithstanding.
func TestDrain(t *testing.T) {
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		a, la := joinLink(t, s, "a", func(c *fabric.Config) { c.Offline.TTL = time.Minute })
		b := join(t, s, "b")
		await(t, a, "a", "b")
		ctx := within(t, time.Minute)
		var atA, atB atomic.Int64
		slow := func(n *atomic.Int64) func(context.Context, *fabric.Message) ([]byte, error) {
			return func(context.Context, *fabric.Message) ([]byte, error) {
				time.Sleep(10 * time.Millisecond) // in fake time
				n.Add(1)
				return nil, nil
			}
		}
		go func() { _ = a.Handle(t.Context(), 2, slow(&atA)) }()
		go func() { _ = b.Handle(t.Context(), 2, slow(&atB)) }()
		for i := range 50 {
			mustSend(t, ctx, b, "a", fmt.Append(nil, i))
		}
		mustFlush(t, ctx, b)
		natstest.Eventually(t, "50 messages", func() bool { return a.Stats().Received >= 50 })
		events := collectEvents(t, a)
		synctest.Wait()
		la.Kill()
		expect(t, events, fabric.Disconnected) // what nats.go has taken before is lost with the connection
		for i := range 100 {
			mode := fabric.Fast
			if i%2 == 0 {
				mode = fabric.Reliable
			}
			if err := a.SendMsg(ctx, &fabric.Message{To: "b", Mode: mode}); err != nil {
				t.Fatalf("message %d: %v", i, err)
			}
		}
		natstest.Check(t, a.Drain(ctx))
		if err := a.Send(ctx, "b", nil); !errors.Is(err, fabric.ErrDraining) && !errors.Is(err, fabric.ErrClosed) {
			t.Errorf("Send after Drain: %v", err)
		}
		if n := atA.Load(); n != 50 {
			t.Errorf("%d of 50 that came were handled", n)
		}
		for range 1000 {
			if atB.Load() == 100 {
				return
			}
			time.Sleep(10 * time.Millisecond) // in fake time
		}
		t.Errorf("%d of 100 that were sent arrived", atB.Load())
	})
}

// TestDrainEnds: what cannot be waited for is counted.
func TestDrainEnds(t *testing.T) {
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		a, la := joinLink(t, s, "a", func(c *fabric.Config) { c.Offline.TTL = time.Minute })
		b := join(t, s, "b")
		await(t, a, "a", "b")
		mustSend(t, t.Context(), b, "a", nil)
		mustFlush(t, t.Context(), b)
		natstest.Eventually(t, "the message", func() bool { return a.Stats().Received >= 1 })
		la.Cut()
		for range 3 {
			mustSendMsg(t, t.Context(), a, &fabric.Message{To: "b", Mode: fabric.Reliable})
		}
		ctx := within(t, 2*time.Second)
		err := a.Drain(ctx)
		e, ok := errors.AsType[*fabric.DrainError](err)
		if !ok || e.Unacknowledged != 3 || e.Unhandled != 1 || !errors.Is(err, context.DeadlineExceeded) {
			t.Errorf("Drain = %v", err)
		}
		la.Heal()
	})
}

// TestDrainCountsUndeliverable: what had no receiver, and nobody was told, is lost as well.
func TestDrainCountsUndeliverable(t *testing.T) {
	for _, told := range []bool{false, true} {
		natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
			a := join(t, s, "a", func(c *fabric.Config) {
				if told {
					c.OnUndeliverable = func(fabric.Undeliverable) {}
				}
			})
			b, lb := joinLink(t, s, "b")
			await(t, a, "a", "b")
			lb.Sever()
			ctx := within(t, time.Minute)
			for _, m := range []fabric.Message{{To: "nobody"}, {To: "b", Mode: fabric.Reliable}, {To: "b", Mode: fabric.Reliable}} {
				mustSendMsg(t, ctx, a, &m)
			}
			err := a.Drain(ctx)
			if e, ok := errors.AsType[*fabric.DrainError](err); ok == told || ok && (e.Undeliverable != 3 || !errors.Is(err, fabric.ErrNoPeer)) {
				t.Errorf("told %v: Drain = %v, want 3 undeliverable unless told", told, err)
			}
			lb.Heal()
			_ = b.Leave(ctx)
		})
	}
}

// TestDrainEndsInDoubt: the context of Drain ends. Messages that are known to have had no receiver are
// counted as such. Messages that were sent into a dead connection are not reported as arrived.
func TestDrainEndsInDoubt(t *testing.T) {
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		a, la, b := joinTwo(t, s)
		ctx := within(t, time.Minute)
		for i := range 5 {
			mustSend(t, ctx, a, "nobody", nil)
			if i == 1 && a.Flush(ctx) == nil {
				t.Error("Flush has not found 2 to be undeliverable")
			}
		}
		mustSendMsg(t, ctx, b, &fabric.Message{To: "b", Mode: fabric.Acked})
		synctest.Wait()
		la.Cut()
		mustSend(t, ctx, a, "b", nil)
		err := a.Drain(within(t, time.Second))
		if e, ok := errors.AsType[*fabric.DrainError](err); !ok || e.Undeliverable != 3 || !errors.Is(err, fabric.ErrUnknownOutcome) {
			t.Errorf("Drain = %v, want 3 undeliverable, and the last in doubt", err)
		}
		err = b.Drain(within(t, time.Second))
		if e, ok := errors.AsType[*fabric.DrainError](err); !ok || e.Unhandled != 1 || errors.Is(err, fabric.ErrUnknownOutcome) {
			t.Errorf("Drain = %v, want 1 not handled, and no doubt", err)
		}
		la.Heal()
	})
}

// TestFlushBroken: a Flush whose connection breaks does not wait for what was lost with
// it, and says that it does not know. A Drain goes on with the next connection, and says
// so as well.
func TestFlushBroken(t *testing.T) {
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		a, la, b := joinTwo(t, s)
		ctx := within(t, 10*time.Minute)
		began := time.Now()
		err := waitAcrossBreak(t, a, b, la, func() error { return a.Flush(ctx) })
		wantUnknownOutcome(t, "Flush", err)
		if took := time.Since(began); took > 10*time.Second {
			t.Errorf("Flush took %v", took)
		}
		if err := a.Flush(ctx); err != nil {
			t.Errorf("the next Flush: %v", err)
		}
		began = time.Now()
		err = waitAcrossBreak(t, a, b, la, func() error { return a.Drain(ctx) })
		wantUnknownOutcome(t, "Drain", err)
		if _, ok := errors.AsType[*fabric.DrainError](err); !ok {
			t.Errorf("Drain: %v, want a DrainError", err)
		}
		if took := time.Since(began); took > 10*time.Second {
			t.Errorf("Drain took %v", took)
		}
		await(t, b, "b") // it has left all the same
	})
}

// wantUnknownOutcome checks that err says that what was sent may be lost.
func wantUnknownOutcome(t *testing.T, what string, err error) {
	t.Helper()
	if !errors.Is(err, fabric.ErrUnknownOutcome) || !errors.Is(err, fabric.ErrDisconnected) {
		t.Errorf("%s: %v, want ErrUnknownOutcome and ErrDisconnected", what, err)
	}
}

// TestFlushAfterBreak: messages that were lost with a connection are reported once, by the first Flush or
// Drain on the next connection. Messages that were flushed before, or are sent later, are not in doubt.
func TestFlushAfterBreak(t *testing.T) {
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		a, la, b := joinTwo(t, s)
		ctx := within(t, 10*time.Minute)
		// broken has f run while the connection loses all, and returns with the next.
		broken := func(f func()) {
			t.Helper()
			events := collectEvents(t, a)
			synctest.Wait()
			la.Cut()
			f()
			synctest.Wait()
			la.Kill() // what was on its way is gone
			la.Heal()
			expect(t, events, fabric.Reconnected)
			synctest.Wait()
		}
		send := func() {
			t.Helper()
			mustFast(t, ctx, a, "b", []byte("x"))
		}
		broken(func() {})
		mustFlush(t, ctx, a) // nothing was sent
		send()
		mustFlush(t, ctx, a)
		broken(func() {})
		send()
		mustFlush(t, ctx, a) // it was sent on the new one
		broken(send)
		send()
		wantUnknownOutcome(t, "Flush", a.Flush(ctx))
		mustFlush(t, ctx, a)
		broken(func() { mustSendMsg(t, ctx, a, &fabric.Message{To: "b", Mode: fabric.Reliable}) })
		mustFlush(t, ctx, a) // it was sent again
		for range 4 {
			receiveMail(t, b)
		}
		expectNoMessage(t, b, time.Second)
		broken(send)
		wantUnknownOutcome(t, "Drain", a.Drain(ctx))
	})
}

// waitAcrossBreak has a send a message to b and then wait, while the answers of its connection
// are held back, and the connection is broken after a second.
func waitAcrossBreak(t *testing.T, a, b *fabric.Node, la *natstest.Link, wait func() error) error {
	t.Helper()
	la.CutReplies()
	mustFast(t, t.Context(), a, b.PID(), nil)
	done := natstest.Go(wait)
	time.Sleep(time.Second) // in fake time
	la.Kill()
	la.Heal()
	return <-done
}

// TestDrainMail: what a mailbox has fetched is waited for, until Done; nothing more is
// fetched meanwhile, however much comes, and the next process gets it.
func TestDrainMail(t *testing.T) {
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		const before, after = 40, 60
		a, _, b := joinTwo(t, s, mailbox, func(c *fabric.Config) { c.Inbox.Messages = 10 })
		ctx := within(t, time.Minute)
		for i := range before {
			mustSendMail(t, a, "b", fmt.Sprint(i))
		}
		first := receiveMail(t, b) // taken, and not done while Drain begins
		synctest.Wait()            // the others are fetched
		drained := natstest.Go(func() error { return b.Drain(ctx) })
		time.Sleep(2 * time.Second) // in fake time: it waits
		for i := range after {
			mustSendMail(t, a, "b", fmt.Sprint(before+i))
		}
		handled := 1
		for {
			m, err := b.Receive(ctx)
			if err != nil {
				break
			}
			time.Sleep(10 * time.Millisecond) // in fake time
			if handled == before-1 {
				done(t, first, nil) // the last but one
			}
			done(t, m, nil)
			handled++
		}
		natstest.Check(t, <-drained)
		if handled != before {
			t.Errorf("%d messages were handled before it was over, want the %d that had come", handled, before)
		}
		b = join(t, s, "b", mailbox)
		for i := range after {
			m := receiveMail(t, b)
			if want := fmt.Sprint(before + i); string(m.Data) != want || m.Attempt() != 1 {
				t.Fatalf("received %q, attempt %d, want %q", m.Data, m.Attempt(), want)
			}
			done(t, m, nil)
		}
	})
}

// TestDrainMailEnds checks that Drain counts unfinished durable messages, whether they are in the inbox or
// have been received, and not those that have succeeded or failed.
func TestDrainMailEnds(t *testing.T) {
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		a, _, b := joinTwo(t, s, mailbox)
		mustSendMail(t, a, "b", numbers(7)...)
		done(t, receiveMail(t, b), nil)
		done(t, receiveMail(t, b), errors.New("not now"))
		receiveMail(t, b) // 4 stay in the inbox
		synctest.Wait()
		ctx := within(t, 500*time.Millisecond)
		err := b.Drain(ctx)
		if e, ok := errors.AsType[*fabric.DrainError](err); !ok || e.Unhandled != 5 {
			t.Errorf("Drain = %v, want 5 that are not handled", err)
		}
		awaitWaiting(t, a, "b", 6)
	})
}

// TestDrainMailWithoutReceiver checks that Drain does not wait indefinitely for durable messages that nobody
// receives, even if they do not all fit into the inbox.
func TestDrainMailWithoutReceiver(t *testing.T) {
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		a, _, b := joinTwo(t, s, mailbox, func(c *fabric.Config) { c.Inbox.Messages = 2 })
		mustSendMail(t, a, "b", numbers(5)...)
		synctest.Wait() // all are fetched
		err := b.Drain(within(t, time.Hour))
		if e, ok := errors.AsType[*fabric.DrainError](err); !ok || e.Unhandled != 5 || errors.Is(err, context.DeadlineExceeded) {
			t.Errorf("Drain = %v, want 5 that are not handled, and no wait until the deadline", err)
		}
		awaitWaiting(t, a, "b", 5)
	})
}

// TestReliableReachesAReplacedReceiver checks that a message goes to the new process if the receiver was replaced while no
// message was in flight.
func TestReliableReachesAReplacedReceiver(t *testing.T) {
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		a := join(t, s, "a")
		ctx := within(t, time.Minute)
		for range 3 {
			b := join(t, s, "b")
			await(t, a, "a", "b")
			for range 2 {
				mustSendMsg(t, ctx, a, &fabric.Message{To: "b", Mode: fabric.Reliable})
			}
			for range 2 {
				receiveMail(t, b)
			}
			mustFlush(t, ctx, a)
			leave(t, b)
			await(t, a, "a")
		}
	})
}

// TestDrainPipeline: a stage of a pipeline is drained. Its handlers pass on the results of all that it had
// got, or the drain counts those that are lost.
func TestDrainPipeline(t *testing.T) {
	for _, own := range []bool{true, false} {
		natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
			const jobs = 10
			first, stage, last := join(t, s, "first"), join(t, s, "stage"), join(t, s, "last")
			await(t, stage, "first", "last", "stage")
			handler := func(ctx context.Context, m *fabric.Message) ([]byte, error) {
				time.Sleep(time.Second)
				if !own {
					ctx = t.Context() // not that of the handler
				}
				return nil, stage.SendMsg(ctx, &fabric.Message{To: "last", Mode: fabric.Mode(m.ID % 3), Data: m.Data})
			}
			go stage.Handle(t.Context(), 2, handler)
			ctx := within(t, time.Minute)
			for range jobs {
				mustSend(t, ctx, first, "stage", []byte("x"))
			}
			mustFlush(t, ctx, first)
			time.Sleep(1500 * time.Millisecond)
			err := stage.Drain(ctx)
			lost, got := 0, 0
			if e, ok := errors.AsType[*fabric.DrainError](err); ok {
				lost = e.Unhandled
			} else if err != nil {
				t.Errorf("Drain: %v", err)
			}
			for ; got+lost < jobs; got++ {
				if _, err := last.Receive(within(t, time.Second)); err != nil {
					t.Fatalf("%d of %d results came, %d are counted as lost", got, jobs, lost)
				}
			}
			if own && lost > 0 {
				t.Errorf("%d results were lost", lost)
			}
		})
	}
}

// TestDrainedHandlerSends: a handler that has begun can still send in every way while its node drains, and what it sends
// arrives.
func TestDrainedHandlerSends(t *testing.T) {
	natstest.Slow(t)
	const large = 3 << 20
	message := func(m fabric.Message) func(context.Context, *fabric.Node) error {
		return func(ctx context.Context, n *fabric.Node) error { return n.SendMsg(ctx, &m) }
	}
	for name, send := range map[string]func(context.Context, *fabric.Node) error{
		"fast":      message(fabric.Message{To: "last", Mode: fabric.Fast}),
		"acked":     message(fabric.Message{To: "last", Mode: fabric.Acked, Ack: fabric.Handled}),
		"reliable":  message(fabric.Message{To: "last", Mode: fabric.Reliable}),
		"large":     message(fabric.Message{To: "last", Mode: fabric.Reliable, Data: make([]byte, large)}),
		"durable":   message(fabric.Message{To: "last", Mode: fabric.Durable}),
		"broadcast": message(fabric.Message{To: fabric.Everyone}),
		"topic":     message(fabric.Message{Topic: "t"}),
		"request": func(ctx context.Context, n *fabric.Node) error {
			_, err := n.Request(ctx, "last", nil)
			return err
		},
		"service": func(ctx context.Context, n *fabric.Node) error {
			_, err := n.Anycast(ctx, "s", nil)
			return err
		},
		"question to many": func(ctx context.Context, n *fabric.Node) (err error) {
			for _, failed := range n.Gather(ctx, fabric.Query{Topic: "t", Count: 1}, nil) {
				err = errors.Join(err, failed)
			}
			return err
		},
		"stream": func(ctx context.Context, n *fabric.Node) error {
			return sendStream(ctx, n, "last", make([]byte, large))
		},
	} {
		natstest.RunBubble(t, name, func(t *testing.T, s *natstest.Server) {
			stage, last := join(t, s, "stage"), join(t, s, "last", mailbox)
			await(t, stage, "last", "stage")
			ctx := within(t, time.Minute)
			natstest.Must(last.JoinTopic(ctx, "t"))(t)
			came := make(chan struct{}, 1) // one comes
			take := func(context.Context, *fabric.Message) ([]byte, error) {
				came <- struct{}{}
				return nil, nil
			}
			go last.Serve(ctx, "s", 1, take)
			go func() {
				if in, err := last.AcceptStream(ctx); err == nil {
					if n, err := io.Copy(io.Discard, in); n == large && err == nil {
						came <- struct{}{}
					}
					in.Close()
				}
			}()
			sent := make(chan error, 1)
			go stage.Handle(ctx, 1, func(ctx context.Context, _ *fabric.Message) ([]byte, error) {
				time.Sleep(time.Second)
				sent <- send(ctx, stage)
				return nil, nil
			})
			mustSendMsg(t, ctx, last, &fabric.Message{To: "stage", Mode: fabric.Acked})
			go last.Handle(ctx, 1, take)
			time.Sleep(time.Second / 2)
			natstest.Check(t, stage.Drain(ctx))
			if err := <-sent; err != nil {
				t.Errorf("the handler cannot send: %v", err)
			}
			natstest.AwaitWithin(t, time.Second, "what the handler has sent", came)
		})
	}
}

func TestDrainNamesAnEarlierReconnect(t *testing.T) {
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		a, la, _ := joinTwo(t, s)
		mustFast(t, t.Context(), a, "b", nil)
		la.Kill()
		time.Sleep(time.Minute)

		err := a.Drain(within(t, time.Second))
		if !errors.Is(err, fabric.ErrUnknownOutcome) || !errors.Is(err, fabric.ErrDisconnected) {
			t.Fatalf("Drain = %v, want ErrUnknownOutcome and ErrDisconnected", err)
		}
		if text := err.Error(); strings.Contains(text, "0") || !strings.Contains(text, "since the last Flush") {
			t.Errorf("Drain = %q, want the reconnect named, and no count of 0", text)
		}
	})
}

func TestDrainIgnoresAnAbandonedStream(t *testing.T) {
	natstest.Medium(t)
	for _, work := range []time.Duration{0, 20 * time.Second} {
		natstest.RunBubble(t, work.String(), func(t *testing.T, s *natstest.Server) {
			a, _, b := joinTwo(t, s)
			natstest.Must(a.OpenStream(within(t, time.Second), "b", "file", -1))(t)
			time.Sleep(time.Minute) // b closes the stream's link

			finished := make(chan error, 1)
			go b.Handle(t.Context(), 1, func(ctx context.Context, _ *fabric.Message) ([]byte, error) {
				finished <- pause.For(ctx, work)
				return nil, nil
			})
			natstest.Check(t, a.Send(t.Context(), "b", nil))
			time.Sleep(time.Second)

			if err := b.Drain(within(t, work+time.Second)); err != nil {
				t.Errorf("Drain = %v, want nil", err)
			}
			if err := <-finished; err != nil {
				t.Errorf("the handler was canceled: %v", err)
			}
		})
	}
}
