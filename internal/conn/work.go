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

// Scope is what a node does until it closes: its subscriptions and its goroutines. It is safe for concurrent use.
type Scope struct {
	Ctx    context.Context
	Done   <-chan struct{} // Ctx.Done()
	Cancel func()          // ends Ctx; to be called after Stop

	nc      *nats.Conn
	stopped atomic.Bool
	wg      sync.WaitGroup

	dropped atomic.Uint64 // see count

	mu             sync.Mutex // guards the fields below, and the beginning of goroutines
	subs           []*nats.Subscription
	droppedEarlier uint64 // messages that nats.go dropped on subscriptions that Unsubscribe has removed from subs
}

// NewScope returns the work of a node on nc. The work does not end with ctx: the caller must call Stop, Cancel
// and Wait.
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

// Subscribe calls f with every message to subject, one at a time. nats.go drops none of these messages and queues
// them without a limit, so f must not wait for anybody.
func (s *Scope) Subscribe(subject string, f nats.MsgHandler) (*nats.Subscription, error) {
	return s.SubscribeOn(s.nc, subject, "", f, func() {})
}

// SubscribeOn does what Subscribe does, on nc. If group is not empty, the subscription is in that queue group. ended is
// called after the last call of f.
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
		// If the connection is closed, so is sub, and nats.go may not have called the handler.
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

// Confirm waits until the server has processed the subscriptions on nc. Then it returns what refused returns: why the
// server refused the one to subject. ctx must have a deadline.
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

// DrainChans ends the subscriptions that send to channels. Messages that the server has sent before still arrive.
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
	if s.stopped.Load() { // Stop may hold w.mu until the server reads
		return s.dropped.Load()
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.sumDropped()
}

// sumDropped returns what Dropped returns. It must be called before subscriptions end, because nats.go then forgets the
// number. The caller holds w.mu.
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

// Stop ends the subscriptions. From then on, nothing begins. Stop returns false if it was called before.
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

// Wait waits until the goroutines have ended, and the last messages were handled.
func (s *Scope) Wait() { s.wg.Wait() }
