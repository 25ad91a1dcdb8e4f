package fabric_test

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"testing"
	"time"

	"github.com/natsfabric/natsfabric/fabric"
	"github.com/natsfabric/natsfabric/internal/natstest"
)

// TestDrainWaitsForCalls: a call that waits when Drain begins goes on as if it had not begun, and
// what it sends arrives.
func TestDrainWaitsForCalls(t *testing.T) {
	natstest.Slow(t)
	const large = 6 << 20
	message := func(mode fabric.Mode, size int) func(context.Context, *fabric.Node) error {
		return func(ctx context.Context, a *fabric.Node) error {
			return a.SendMsg(ctx, &fabric.Message{To: "b", Mode: mode, Ack: fabric.Handled, Data: make([]byte, size)})
		}
	}
	for name, call := range map[string]func(context.Context, *fabric.Node) error{
		"request": func(ctx context.Context, a *fabric.Node) error {
			_, err := a.Request(ctx, "b", nil)
			return err
		},
		"acked": message(fabric.Acked, 1),
		// The receiver has memory for only one of these at a time.
		"large":    message(fabric.Fast, large),
		"reliable": message(fabric.Reliable, large),
		"stream": func(ctx context.Context, a *fabric.Node) error {
			s, err := a.OpenStream(ctx, "b", "s", large)
			for i := 0; i < large && err == nil; i += large / 4 {
				time.Sleep(time.Second) // in fake time
				_, err = s.Write(make([]byte, large/4))
			}
			return errors.Join(err, s.Close())
		},
	} {
		natstest.RunBubble(t, name, func(t *testing.T, s *natstest.Server) {
			a, _, b := joinTwo(t, s, func(c *fabric.Config) { c.Inbox.Bytes = 8 << 20 })
			ctx := within(t, time.Minute)
			const calls = 3
			got, returned := make(chan int, calls), make(chan error, calls) // as many as come
			for range calls {
				go func() { returned <- call(ctx, a) }()
			}
			handled := natstest.Go(func() error {
				time.Sleep(time.Second) // in fake time
				return b.Handle(ctx, 1, func(_ context.Context, m *fabric.Message) ([]byte, error) {
					time.Sleep(time.Second)
					got <- len(m.Data)
					return nil, nil
				})
			})
			drained := make(chan error, 1)
			if name == "stream" {
				for range calls {
					in := natstest.Must(b.AcceptStream(ctx))(t)
					go func() {
						defer in.Close()
						n, _ := io.Copy(io.Discard, in)
						got <- int(n)
					}()
				}
				go func() { drained <- b.Drain(ctx) }() // it goes on for who reads, too
			}
			time.Sleep(time.Second / 2) // in fake time, this lets all calls start
			natstest.Check(t, a.Drain(ctx))
			for range calls {
				if err := <-returned; err != nil {
					t.Errorf("a call that was in flight during Drain: %v", err)
				}
			}
			for range calls {
				if n := natstest.Await(t, "all to arrive", got); n != large && n > 1 {
					t.Errorf("%d bytes arrived", n)
				}
			}
			if name != "stream" {
				drained <- b.Leave(ctx)
			}
			if err := <-drained; err != nil {
				t.Errorf("the receiver: %v", err)
			}
			<-handled
		})
	}
}

// TestDrainWaitsForAnswers: an answer in parts has arrived when Drain returns, also if who asked
// has no memory for it at first.
func TestDrainWaitsForAnswers(t *testing.T) {
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		a := join(t, s, "a", func(c *fabric.Config) { c.Inbox.Bytes = 1 << 20 })
		b := join(t, s, "b")
		await(t, a, "a", "b")
		ctx := within(t, time.Minute)
		mustSend(t, ctx, b, "a", make([]byte, 800<<10)) // it waits, and takes the memory
		mustFlush(t, ctx, b)
		answer := bytes.Repeat([]byte("x"), 600<<10)
		handled, awaiting, drained := make(chan error, 1), make(chan error, 1), make(chan error, 1)
		go func() {
			handled <- b.Handle(ctx, 1, func(context.Context, *fabric.Message) ([]byte, error) {
				time.Sleep(time.Second) // in fake time
				return answer, nil
			})
		}()
		go func() {
			m, err := a.Request(ctx, "b", nil)
			if err == nil && !bytes.Equal(m.Data, answer) {
				err = errors.New("it is another answer")
			}
			awaiting <- err
		}()
		time.Sleep(time.Second / 2) // in fake time: it is being handled
		go func() { drained <- b.Drain(ctx) }()
		time.Sleep(5 * time.Second)
		receiveMail(t, a)
		if err := <-awaiting; err != nil {
			t.Errorf("Request: %v", err)
		}
		natstest.Check(t, <-drained)
		<-handled
	})
}

// TestDrainCountsCalls: whoever is still in a call when ctx ends is told, and counted.
func TestDrainCountsCalls(t *testing.T) {
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		a, _, b := joinTwo(t, s)
		returned := natstest.Go(func() error {
			return a.SendMsg(within(t, time.Minute), &fabric.Message{To: "b", Mode: fabric.Acked, Ack: fabric.Handled})
		})
		receiveMail(t, b) // and does not handle it
		err := a.Drain(within(t, time.Second))
		if e, ok := errors.AsType[*fabric.DrainError](err); !ok || e.Unacknowledged != 1 || !errors.Is(err, context.DeadlineExceeded) {
			t.Errorf("Drain = %v, want 1 not acknowledged", err)
		}
		if err := <-returned; !errors.Is(err, fabric.ErrUnknownOutcome) {
			t.Errorf("SendMsg: %v", err)
		}
	})
}

// TestDrainTwice: of several calls one drains, and the others wait for it: none cuts another
// short.
func TestDrainTwice(t *testing.T) {
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		a, _, b := joinTwo(t, s)
		ctx := within(t, time.Minute)
		drained := make(chan error, 3)
		go func() {
			_, err := b.Request(ctx, "a", nil) // they wait for its answer
			drained <- err
		}()
		m := receiveMail(t, a)
		for i := range 2 {
			go func() {
				time.Sleep(time.Duration(i) * time.Millisecond) // in fake time
				drained <- b.Drain(ctx)
			}()
		}
		time.Sleep(time.Second) // in fake time
		natstest.Check(t, m.Reply(ctx, nil))
		for range 3 {
			natstest.Check(t, <-drained)
		}
		if err := b.Drain(ctx); err != nil {
			t.Errorf("Drain of a node that has left: %v", err)
		}
	})
}

// TestDrainAnswersAfterAnOutage: what a handler returns while the node drains and its connection is
// down is answered when that is back.
func TestDrainAnswersAfterAnOutage(t *testing.T) {
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		a := join(t, s, "a")
		b, link := joinLink(t, s, "b")
		await(t, a, "a", "b")
		ctx := within(t, 20*time.Second)
		answered := make(chan error, 3)
		for _, typ := range []string{"", "T"} {
			go func() {
				answer, err := a.RequestMsg(ctx, &fabric.Message{To: "b", Type: typ})
				if err == nil && answer.Type != typ {
					err = fmt.Errorf("type %q, want %q", answer.Type, typ)
				}
				answered <- err
			}()
		}
		go func() { answered <- a.SendMsg(ctx, &fabric.Message{To: "b", Mode: fabric.Acked, Ack: fabric.Handled}) }()
		go func() {
			_ = b.Handle(ctx, 3, func(ctx context.Context, m *fabric.Message) ([]byte, error) {
				time.Sleep(2 * time.Second) // in fake time
				if m.Type != "" {
					return nil, m.ReplyMsg(ctx, &fabric.Message{Type: m.Type})
				}
				return nil, nil
			})
		}()
		time.Sleep(time.Second)
		drained := natstest.Go(func() error { return b.Drain(ctx) })
		time.Sleep(100 * time.Millisecond)
		link.Sever()
		time.Sleep(2 * time.Second)
		link.Heal()
		for range 3 {
			natstest.Check(t, <-answered)
		}
		natstest.Check(t, <-drained)
	})
}
