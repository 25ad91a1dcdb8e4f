package fabric_test

import (
	"context"
	"errors"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/natsfabric/natsfabric/fabric"
	"github.com/natsfabric/natsfabric/fabric/middleware"
	"github.com/natsfabric/natsfabric/internal/natstest"
)

// TestOverloadPasses: a process gets twice as many requests as it can answer, and then few. It does
// not work for those that have given up, so it answers again at once.
func TestOverloadPasses(t *testing.T) {
	natstest.Slow(t)
	const (
		work     = 10 * time.Millisecond
		patience = time.Second
	)
	for _, how := range []string{"process", "Receive", "service", "everyone"} {
		natstest.RunBubble(t, how, func(t *testing.T, s *natstest.Server) {
			asks, works := join(t, s, "asks"), join(t, s, "works")
			await(t, asks, "asks", "works")
			ctx, stop := context.WithCancel(t.Context())
			defer stop()
			handled := new(atomic.Int64)
			handler := func(_ context.Context, m *fabric.Message) ([]byte, error) {
				if deadline, ok := m.Deadline(); !ok || time.Until(deadline) > patience {
					t.Errorf("the sender gives up at %v, %t; want within %v", deadline, ok, patience)
				}
				handled.Add(1)
				time.Sleep(work)
				return nil, nil
			}
			switch how {
			case "service":
				go works.Serve(ctx, "s", 1, handler)
				time.Sleep(time.Second)
			case "Receive":
				go func() {
					for m, err := range works.Messages(ctx) {
						if err == nil {
							_, _ = handler(ctx, m)
							err = m.Reply(ctx, nil)
						}
						if err != nil && ctx.Err() == nil {
							t.Error(err)
						}
					}
				}()
			default:
				go works.Handle(ctx, 1, handler)
			}
			one := func() (err error) {
				ctx, cancel := context.WithTimeout(ctx, patience)
				defer cancel()
				switch how {
				case "process", "Receive":
					_, err = asks.Request(ctx, "works", nil)
				case "service":
					_, err = asks.Anycast(ctx, "s", nil)
				default:
					for _, failed := range asks.Gather(ctx, fabric.Query{}, nil) {
						err = errors.Join(err, failed)
					}
				}
				return err
			}
			late, answered := new(atomic.Int64), new(atomic.Int64)
			for end := time.Now().Add(10 * time.Second); time.Now().Before(end); time.Sleep(work / 2) {
				go func() {
					switch err := one(); {
					case err == nil:
						answered.Add(1)
					case errors.Is(err, context.DeadlineExceeded), errors.Is(err, fabric.ErrInboxFull):
						late.Add(1)
					}
				}()
			}
			if late.Load() == 0 {
				t.Fatal("there was no overload")
			}
			time.Sleep(patience) // all have given up, or were answered
			if err := one(); err != nil {
				t.Errorf("a second after the overload a request ends with %v", err)
			}
			stats := works.Stats()
			if stats.Expired == 0 || stats.Waiting > 0 {
				t.Errorf("after the overload %+v, want some expired and none waiting", stats)
			}
			if min := int64(10 * time.Second / work * 9 / 10); answered.Load() < min {
				t.Errorf("of %d requests that were handled meanwhile, %d were answered in time, want %d at least", handled.Load(), answered.Load(), min)
			}
		})
	}
}

// A message that was accepted is handled, however late. So is one whose sender waits long enough.
func TestWhatDoesNotExpire(t *testing.T) {
	natstest.Slow(t)
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		asks, works := join(t, s, "asks"), join(t, s, "works")
		await(t, asks, "asks", "works")
		mustSendMsg(t, within(t, time.Second), asks, &fabric.Message{To: "works", Mode: fabric.Acked})
		answer := natstest.Go(func() error {
			_, err := asks.Request(within(t, time.Hour), "works", nil)
			return err
		})
		time.Sleep(50 * time.Minute)
		ctx, stop := context.WithCancel(t.Context())
		defer stop()
		handled := new(atomic.Int64)
		go works.Handle(ctx, 1, func(context.Context, *fabric.Message) ([]byte, error) { handled.Add(1); return nil, nil })
		if err := <-answer; err != nil || handled.Load() != 2 || works.Stats().Expired != 0 {
			t.Errorf("after 50 minutes of an hour the answer is %v; %d of 2 messages were handled, %d expired", err, handled.Load(), works.Stats().Expired)
		}
	})
}

// The context of a handler ends at its sender's deadline, but only if the program asks for that.
func TestHandlerContextFollowsSendersDeadline(t *testing.T) {
	for _, awaited := range []bool{true, false} {
		natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
			const patience, work = 3 * time.Second, 10 * time.Second
			asks, works := join(t, s, "asks"), join(t, s, "works")
			await(t, asks, "asks", "works")
			ctx, stop := context.WithCancel(t.Context())
			defer stop()
			took := make(chan time.Duration)
			f := func(ctx context.Context, _ *fabric.Message) ([]byte, error) {
				began := time.Now()
				select {
				case <-ctx.Done():
				case <-time.After(work):
				}
				took <- time.Since(began)
				return nil, ctx.Err()
			}
			want := work
			if awaited {
				f, want = middleware.Awaited{}.Handler(f), patience
			}
			go works.Handle(ctx, 1, f)
			if _, err := asks.Request(within(t, patience), "works", nil); err == nil {
				t.Error("a request that nobody answered ended without an error")
			}
			if d := <-took; d < want || d > want+time.Second {
				t.Errorf("with Awaited %v, the handler ended after %v, want %v", awaited, d, want)
			}
		})
	}
}

// TestGatherSilenceBusy: silence is that of those who are asked. A caller that takes its
// time over an answer hears the others all the same.
func TestGatherSilenceBusy(t *testing.T) {
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		a := join(t, s, "a")
		ctx, cancel := context.WithCancel(t.Context())
		var wg sync.WaitGroup
		defer func() { cancel(); wg.Wait() }()
		for i, pid := range []string{"b", "c", "d"} {
			n := join(t, s, pid)
			wg.Go(func() {
				_ = n.Handle(ctx, 1, func(context.Context, *fabric.Message) ([]byte, error) {
					time.Sleep(time.Duration(i) * 2 * time.Second) // fake
					return nil, nil
				})
			})
		}
		await(t, a, "a", "b", "c", "d")
		for range 20 {
			answers := 0
			for m, err := range a.Gather(ctx, fabric.Query{Silence: 3 * time.Second}, nil) {
				natstest.Check(t, err)
				if m.From == "b" {
					time.Sleep(3500 * time.Millisecond)
				}
				answers++
			}
			if answers != 3 {
				t.Fatalf("%d answers, want 3: nobody was silent for 3 s", answers)
			}
		}
	})
}
