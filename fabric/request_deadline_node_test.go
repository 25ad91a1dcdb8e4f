package fabric_test

import (
	"context"
	"errors"
	"math/rand/v2"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/natsfabric/natsfabric/fabric"
	"github.com/natsfabric/natsfabric/fabric/middleware"
	"github.com/natsfabric/natsfabric/internal/natstest"
)

// An overloadCase describes requests that arrive faster than one worker can handle them.
type overloadCase struct {
	via        string          // Handle, Receive, Serve or Gather
	load       float64         // the rate of requests, as a multiple of the worker's capacity
	work       time.Duration   // for one request
	timeouts   []time.Duration // each request gets one of these at random
	roundTrip  time.Duration
	size       int
	inboxBytes int64
	warmUp     time.Duration // replies are counted after this time
}

// serve handles the requests to n, until the test ends.
func (c overloadCase) serve(t *testing.T, n *fabric.Node) {
	ctx, longest := t.Context(), slices.Max(c.timeouts)
	handler := func(_ context.Context, m *fabric.Message) ([]byte, error) {
		if deadline, ok := m.Deadline(); !ok || time.Until(deadline) > longest {
			t.Errorf("the sender gives up at %v, %t; want within %v", deadline, ok, longest)
		}
		time.Sleep(c.work)
		return nil, nil
	}
	switch c.via {
	case "Serve":
		n.Serve(ctx, "s", 1, handler)
	case "Receive":
		for m, err := range n.Messages(ctx) {
			if err == nil {
				handler(ctx, m)
				err = m.Reply(ctx, nil)
			}
			if err != nil && ctx.Err() == nil {
				t.Error(err)
			}
		}
	default:
		n.Handle(ctx, 1, handler)
	}
}

// request sends one request from n to the node "b".
func (c overloadCase) request(ctx context.Context, n *fabric.Node, data []byte) (err error) {
	switch c.via {
	case "Serve":
		_, err = n.Anycast(ctx, "s", data)
	case "Gather":
		for _, failed := range n.Gather(ctx, fabric.Query{}, data) {
			err = errors.Join(err, failed)
		}
	default:
		_, err = n.Request(ctx, "b", data)
	}
	return err
}

func (c overloadCase) run(t *testing.T, s *natstest.Server) {
	a, link, b := joinTwo(t, s, func(cfg *fabric.Config) { cfg.Inbox.Bytes = c.inboxBytes })
	link.Delay(c.roundTrip)
	go c.serve(t, b)
	time.Sleep(time.Second)

	var callers sync.WaitGroup
	var answered atomic.Int64
	data := make([]byte, c.size)
	random := rand.New(rand.NewPCG(1, 2))
	overloadFor := func(d time.Duration) {
		interval := time.Duration(float64(c.work) / c.load)
		for range d / interval {
			ctx := within(t, c.timeouts[random.IntN(len(c.timeouts))])
			callers.Go(func() {
				if c.request(ctx, a, data) == nil {
					answered.Add(1)
				}
			})
			time.Sleep(interval)
		}
	}
	const measured = 12 * time.Second // the margin for a timeout of 1 s expires once in this time
	overloadFor(c.warmUp)
	answered.Store(0)
	overloadFor(measured)
	got, capacity := answered.Load(), int64(measured/c.work)
	t.Logf("%d of a possible %d requests were answered", got, capacity)
	if want := capacity * 9 / 10; got < want {
		t.Errorf("%d requests were answered in time, want at least %d", got, want)
	}

	callers.Wait()
	if err := c.request(within(t, min(c.timeouts[0], time.Second)), a, data); err != nil {
		t.Errorf("a request after the overload: %v", err)
	}
	if stats := b.Stats(); stats.Expired == 0 || stats.Waiting > 0 {
		t.Errorf("after the overload %+v, want some expired and none waiting", stats)
	}
}

// An overloaded node does not work for callers who will have given up. So it answers nearly as many
// requests as it can handle, and has no backlog when the overload ends.
func TestOverloadPasses(t *testing.T) {
	natstest.Long(t)
	const ms = time.Millisecond
	near := func(via string) overloadCase {
		return overloadCase{via: via, load: 2, work: 10 * ms, timeouts: []time.Duration{time.Second}}
	}
	distant := func(via string, timeouts ...time.Duration) overloadCase {
		return overloadCase{
			via: via, load: 1.5, work: 10 * ms, timeouts: timeouts,
			roundTrip: 20 * ms, warmUp: 4 * time.Second,
		}
	}
	// The inbox holds 3 s of work, so the requests also wait at their sender.
	large := overloadCase{
		via: "Handle", load: 2, work: 100 * ms, timeouts: []time.Duration{5 * time.Second},
		roundTrip: 20 * ms, size: 400_000, inboxBytes: 12e6, warmUp: 16 * time.Second,
	}
	for _, tc := range []struct {
		name     string
		overload overloadCase
		slow     bool
	}{
		{name: "near Handle", overload: near("Handle"), slow: true},
		{name: "near Receive", overload: near("Receive"), slow: true},
		{name: "near Serve", overload: near("Serve"), slow: true},
		{name: "near Gather", overload: near("Gather"), slow: true},
		{name: "distant Handle", overload: distant("Handle", time.Second), slow: true},
		{name: "distant Receive", overload: distant("Receive", time.Second), slow: true},
		{name: "distant Serve", overload: distant("Serve", time.Second)},
		{name: "distant Gather", overload: distant("Gather", time.Second), slow: true},
		{name: "similar timeouts", overload: distant("Serve", 980*ms, 990*ms, 1000*ms), slow: true},
		{name: "some short timeouts", overload: distant("Serve", 200*ms, 900*ms, 900*ms, 900*ms)},
		{name: "some long timeouts", overload: distant("Serve", 500*ms, 500*ms, 5000*ms), slow: true},
		{name: "large requests", overload: large, slow: true},
	} {
		t.Run(tc.name, func(t *testing.T) {
			if tc.slow {
				natstest.Slow(t)
			}
			natstest.Bubble(t, tc.overload.run)
		})
	}
}

// The time for which a large message waits at its sender is not added to its deadline.
func TestDeadlineOfALargeMessageThatWaited(t *testing.T) {
	natstest.Medium(t)
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		a, _, b := joinTwo(t, s, func(c *fabric.Config) { c.Inbox.Bytes = 2e6 })
		data := make([]byte, 1_500_000)
		ctx := within(t, time.Minute)
		want, _ := ctx.Deadline()

		// These fill the inbox and the window.
		const earlier = 3
		for range earlier {
			go a.SendMsg(ctx, &fabric.Message{To: "b", Mode: fabric.Reliable, Data: data})
		}
		time.Sleep(time.Second)
		go a.Request(ctx, "b", data)
		go a.SendMsg(ctx, &fabric.Message{To: "b", Mode: fabric.Acked, Ack: fabric.Handled, Data: data})
		time.Sleep(10 * time.Second)

		for range earlier {
			natstest.Must(b.Receive(ctx))(t)
		}
		for range 2 {
			m := natstest.Must(b.Receive(ctx))(t)
			if got, _ := m.Deadline(); got.Sub(want).Abs() > time.Second {
				t.Errorf("a message in mode %v has the deadline %v, want %v", m.Mode, got, want)
			}
		}
	})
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
