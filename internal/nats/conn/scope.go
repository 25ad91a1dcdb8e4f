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

// A Scope owns the subscriptions and goroutines that last until a node closes. It is safe for concurrent
// use.
type Scope struct {
	Ctx    context.Context
	Done   <-chan struct{} // Ctx.Done()
	Cancel func()          // cancels Ctx; call it after Stop

	nc      *nats.Conn
	stopped atomic.Bool
	wg      sync.WaitGroup

	dropped atomic.Uint64 // the last result of sumDropped

	mu             sync.Mutex // guards the fields below, and the start of goroutines
	subs           []*nats.Subscription
	droppedEarlier uint64 // messages dropped on subscriptions that Unsubscribe has removed from subs
}

// NewScope returns a scope for a node on nc. The scope does not end with ctx: the caller must call Stop,
// Cancel and Wait.
func NewScope(ctx context.Context, nc *nats.Conn) *Scope {
	w := &Scope{nc: nc}
	w.Ctx, w.Cancel = context.WithCancel(context.WithoutCancel(ctx))
	w.Done = w.Ctx.Done()
	return w
}

// Go runs f in a goroutine that Wait waits for. It returns false if the node has closed.
func (s *Scope) Go(f func()) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.stopped.Load() {
		return false
	}
	s.wg.Go(f)
	return true
}

// Subscribe calls f with every message on subject, one at a time. nats.go queues these messages without a
// limit and drops none, so f must not block.
func (s *Scope) Subscribe(subject string, f nats.MsgHandler) (*nats.Subscription, error) {
	return s.SubscribeOn(s.nc, subject, "", f, func() {})
}

// SubscribeOn is like Subscribe, but subscribes on nc, and in a queue group unless group is empty. It calls
// ended after the last call of f.
func (s *Scope) SubscribeOn(nc *nats.Conn, subject, group string, f nats.MsgHandler, ended func()) (*nats.Subscription, error) {
	return s.add(subject, func() (*nats.Subscription, error) {
		sub, err := nc.QueueSubscribe(subject, group, f)
		if err != nil {
			return nil, err
		}
		s.wg.Add(1)
		done := sync.OnceFunc(func() {
			ended()
			s.wg.Done()
		})
		sub.SetClosedHandler(func(string) { done() })
		// If the connection is already closed, so is sub, and nats.go may never call the handler.
		if err := sub.SetPendingLimits(-1, -1); err != nil {
			done()
			return nil, err
		}
		return sub, nil
	})
}

// SubscribeChan sends every message to subject to ch. nats.go drops messages while ch is full.
func (s *Scope) SubscribeChan(subject string, ch chan *nats.Msg) (*nats.Subscription, error) {
	return s.add(subject, func() (*nats.Subscription, error) { return s.nc.ChanSubscribe(subject, ch) })
}

func (s *Scope) add(subject string, subscribe func() (*nats.Subscription, error)) (*nats.Subscription, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.stopped.Load() {
		return nil, errdefs.ErrClosed
	}
	sub, err := subscribe()
	if err != nil {
		return nil, fmt.Errorf("subscribe %q: %w", subject, WrapError(err))
	}
	s.subs = append(s.subs, sub)
	return sub, nil
}

// Has reports whether the scope has a subscription to subject.
func (s *Scope) Has(subject string) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	return slices.ContainsFunc(s.subs, func(sub *nats.Subscription) bool { return sub.Subject == subject && sub.IsValid() })
}

// Confirm waits until the server has processed all subscriptions on nc. It then calls refused to check
// whether the server rejected the subscription to subject, and returns that result. ctx must have a
// deadline.
func (s *Scope) Confirm(ctx context.Context, nc *nats.Conn, subject string, refused func(context.Context, string) error) error {
	if err := Online(nc); err != nil {
		return err
	}
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	defer context.AfterFunc(s.Ctx, func() { cancel(errdefs.ErrClosed) })()
	if err := Flush(ctx, nc); err != nil {
		return err
	}
	return refused(ctx, subject)
}

// Unsubscribe ends a subscription before the node closes.
func (s *Scope) Unsubscribe(sub *nats.Subscription) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.stopped.Load() {
		return
	}
	s.droppedEarlier += Drops(sub)
	_ = sub.Unsubscribe() // fails on a closed connection only
	s.subs = slices.DeleteFunc(s.subs, func(other *nats.Subscription) bool { return other == sub })
}

// DrainChans ends the channel subscriptions. Messages that the server has already sent are still delivered.
func (s *Scope) DrainChans() {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.sumDropped()
	for _, sub := range s.subs {
		if sub.Type() == nats.ChanSubscription {
			_ = sub.Drain() // fails on a closed connection only
		}
	}
}

// Dropped returns how many messages nats.go has dropped because a channel was full.
func (s *Scope) Dropped() uint64 {
	if s.stopped.Load() { // Stop may hold s.mu for as long as the server does not read
		return s.dropped.Load()
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.sumDropped()
}

// sumDropped updates and returns the total of dropped messages. It must be called before subscriptions end,
// because nats.go then discards their counts. The caller holds s.mu.
func (s *Scope) sumDropped() uint64 {
	sum := s.droppedEarlier
	for _, sub := range s.subs {
		sum += Drops(sub)
	}
	sum = max(sum, s.dropped.Load())
	s.dropped.Store(sum)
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
func (s *Scope) Stopped() bool { return s.stopped.Load() }

// Stop ends the subscriptions, and prevents new subscriptions and goroutines. It returns false if it was
// called before.
func (s *Scope) Stop() (first bool) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.stopped.Load() {
		return false
	}
	s.sumDropped()
	s.stopped.Store(true)
	for _, sub := range s.subs {
		_ = sub.Unsubscribe() // fails on a closed connection only
	}
	return true
}

// Wait waits until all goroutines and message handlers have returned.
func (s *Scope) Wait() { s.wg.Wait() }
