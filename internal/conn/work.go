package conn

import (
	"context"
	"fmt"
	"slices"
	"sync"
	"sync/atomic"

	"github.com/nats-io/nats.go"

	"github.com/natsfabric/natsfabric/internal/errdefs"
)

// Work is what a node does until it closes: its subscriptions and its goroutines. It is safe for concurrent use.
type Work struct {
	Ctx    context.Context
	Done   <-chan struct{} // Ctx.Done()
	Cancel func()          // ends Ctx; to be called after Stop

	nc      *nats.Conn
	stopped atomic.Bool
	wg      sync.WaitGroup

	dropped atomic.Uint64 // see count

	mu   sync.Mutex // guards the fields below, and the beginning of goroutines
	subs []*nats.Subscription
	lost uint64 // messages that nats.go dropped on subscriptions that Unsubscribe has removed from subs
}

// NewWork returns the work of a node on nc. The work does not end with ctx: the caller must call Stop, Cancel
// and Wait.
func NewWork(ctx context.Context, nc *nats.Conn) *Work {
	w := &Work{nc: nc}
	w.Ctx, w.Cancel = context.WithCancel(context.WithoutCancel(ctx))
	w.Done = w.Ctx.Done()
	return w
}

// Go runs f in a goroutine that Wait waits for. It returns false if the node has closed.
func (w *Work) Go(f func()) bool {
	w.mu.Lock()
	defer w.mu.Unlock()
	if w.stopped.Load() {
		return false
	}
	w.wg.Go(f)
	return true
}

// Subscribe calls f with every message to subject, one at a time. nats.go drops none of these messages and queues
// them without a limit, so f must not wait for anybody.
func (w *Work) Subscribe(subject string, f nats.MsgHandler) (*nats.Subscription, error) {
	return w.SubscribeOn(w.nc, subject, "", f, func() {})
}

// SubscribeOn does what Subscribe does, on nc. If group is not empty, the subscription is in that queue group. ended is
// called after the last call of f.
func (w *Work) SubscribeOn(nc *nats.Conn, subject, group string, f nats.MsgHandler, ended func()) (*nats.Subscription, error) {
	return w.add(subject, func() (*nats.Subscription, error) {
		sub, err := nc.QueueSubscribe(subject, group, f)
		if err != nil {
			return nil, err
		}
		w.wg.Add(1)
		done := sync.OnceFunc(func() {
			ended()
			w.wg.Done()
		})
		sub.SetClosedHandler(func(string) { done() })
		// If the connection is closed, so is sub, and nats.go may not have called the handler.
		if err := sub.SetPendingLimits(-1, -1); err != nil {
			done()
			return nil, err
		}
		return sub, nil
	})
}

// SubscribeChan sends every message to subject to ch. nats.go drops messages while ch is full.
func (w *Work) SubscribeChan(subject string, ch chan *nats.Msg) (*nats.Subscription, error) {
	return w.add(subject, func() (*nats.Subscription, error) { return w.nc.ChanSubscribe(subject, ch) })
}

func (w *Work) add(subject string, subscribe func() (*nats.Subscription, error)) (*nats.Subscription, error) {
	w.mu.Lock()
	defer w.mu.Unlock()
	if w.stopped.Load() {
		return nil, errdefs.ErrClosed
	}
	sub, err := subscribe()
	if err != nil {
		return nil, fmt.Errorf("subscribe %q: %w", subject, Explain(err))
	}
	w.subs = append(w.subs, sub)
	return sub, nil
}

// Confirm waits until the server has processed the subscriptions on nc. Then it returns what refused returns: why the
// server refused the one to subject. ctx must have a deadline.
func (w *Work) Confirm(ctx context.Context, nc *nats.Conn, subject string, refused func(context.Context, string) error) error {
	if err := Online(nc); err != nil {
		return err
	}
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	defer context.AfterFunc(w.Ctx, func() { cancel(errdefs.ErrClosed) })()
	if err := Flush(ctx, nc); err != nil {
		return err
	}
	return refused(ctx, subject)
}

// Unsubscribe ends a subscription before the node closes.
func (w *Work) Unsubscribe(sub *nats.Subscription) {
	w.mu.Lock()
	defer w.mu.Unlock()
	if w.stopped.Load() {
		return
	}
	w.lost += Drops(sub)
	_ = sub.Unsubscribe() // fails on a closed connection only
	w.subs = slices.DeleteFunc(w.subs, func(s *nats.Subscription) bool { return s == sub })
}

// DrainChans ends the subscriptions that send to channels. Messages that the server has sent before still arrive.
func (w *Work) DrainChans() {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.count()
	for _, sub := range w.subs {
		if sub.Type() == nats.ChanSubscription {
			_ = sub.Drain() // fails on a closed connection only
		}
	}
}

// Dropped returns how many messages nats.go has dropped because a channel was full.
func (w *Work) Dropped() uint64 {
	if w.stopped.Load() { // Stop may hold w.mu until the server reads
		return w.dropped.Load()
	}
	w.mu.Lock()
	defer w.mu.Unlock()
	return w.count()
}

// count returns what Dropped returns. It must be called before subscriptions end, because nats.go then forgets the
// number. The caller holds w.mu.
func (w *Work) count() uint64 {
	sum := w.lost
	for _, sub := range w.subs {
		sum += Drops(sub)
	}
	sum = max(sum, w.dropped.Load())
	w.dropped.Store(sum)
	return sum
}

// Drops returns how many messages nats.go has dropped on sub because its channel was full. It returns 0 if sub has
// ended, or has no channel.
func Drops(sub *nats.Subscription) uint64 {
	if sub.Type() != nats.ChanSubscription {
		return 0
	}
	n, err := sub.Dropped()
	if err != nil {
		return 0
	}
	return uint64(n)
}

// Stopped reports whether Stop was called.
func (w *Work) Stopped() bool { return w.stopped.Load() }

// Stop ends the subscriptions. From then on, nothing begins. Stop returns false if it was called before.
func (w *Work) Stop() (first bool) {
	w.mu.Lock()
	defer w.mu.Unlock()
	if w.stopped.Load() {
		return false
	}
	w.count()
	w.stopped.Store(true)
	for _, sub := range w.subs {
		_ = sub.Unsubscribe() // fails on a closed connection only
	}
	return true
}

// Wait waits until the goroutines have ended, and the last messages were handled.
func (w *Work) Wait() { w.wg.Wait() }
