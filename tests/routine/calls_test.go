package routine

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"time"

	"github.com/nats-io/nats.go/jetstream"

	"github.com/natsfabric/natsfabric/balance"
	"github.com/natsfabric/natsfabric/fabric"
	"github.com/natsfabric/natsfabric/fabric/middleware"
	"github.com/natsfabric/natsfabric/internal/natstest"
	"github.com/natsfabric/natsfabric/lock"
)

const (
	callTimeout = 5 * time.Second
	// These are the mean times between two calls of one row. Calls to JetStream cost more.
	messageInterval   = 15 * time.Millisecond
	storeInterval     = 40 * time.Millisecond
	broadcastInterval = 150 * time.Millisecond
	// deliveryTimeout is how long accepted messages get after the last call. A lost delivery of a
	// stored message is repeated after 5 s.
	deliveryTimeout = 12 * time.Second

	plainRequestRow = "plain request"
	plainPublishRow = "plain publish"
	durableRow      = "Durable"
	broadcastRow    = "Durable broadcast"
	groupRow        = "consumer group"
)

// A call is one kind of call, and what it promises.
type call struct {
	interval time.Duration
	delivery delivery
	control  string // the row that may fail as often, if its cell is inFlight
	do       func(ctx context.Context, s *system, r *record) error
}

// A delivery says how often a handler gets the message of a call that returns nil.
type delivery int

const (
	noMessage    delivery = iota
	atMostOnce            // where the cell allows a failure, the message may vanish without a report
	exactlyOnce           // unless it is reported as undeliverable
	atLeastOnce           // the caller retries
	stored                // exactly once, but again if a fault keeps its handler from confirming it
	storedForAll          // like stored, at each replica
)

func onlyError[T any](_ T, err error) error { return err }

func requestCall(d delivery, do func(context.Context, *system, *record) error) call {
	return call{interval: messageInterval, delivery: d, control: plainRequestRow, do: do}
}

func storeCall(d delivery, do func(context.Context, *system, *record) error) call {
	return call{interval: storeInterval, delivery: d, do: do}
}

var plainRequest = requestCall(exactlyOnce, func(ctx context.Context, _ *system, r *record) error {
	return onlyError(r.caller.plain.RequestWithContext(ctx, service, r.data()))
})

var plainPublish = call{
	interval: messageInterval, delivery: atMostOnce, control: plainPublishRow,
	do: func(_ context.Context, _ *system, r *record) error { return r.caller.plain.Publish(service, r.data()) },
}

var anycast = requestCall(exactlyOnce, func(ctx context.Context, _ *system, r *record) error {
	return onlyError(r.caller.node.Anycast(ctx, service, r.data()))
})

var request = requestCall(exactlyOnce, func(ctx context.Context, s *system, r *record) error {
	return onlyError(r.caller.node.Request(ctx, r.addressTo(s.pickReplica(r.caller)), r.data()))
})

var keyRequest = requestCall(exactlyOnce, func(ctx context.Context, _ *system, r *record) error {
	return onlyError(r.caller.keys.Request(ctx, r.addressToKey(), r.data()))
})

// withRetry is the advice of docs/server-maintenance.md.
func withRetry(node middleware.Node) *middleware.Peer {
	return middleware.Wrap(node, middleware.Retry{If: middleware.Unanswered}, middleware.Timeout{After: time.Second})
}

var retriedAnycast = requestCall(atLeastOnce, func(ctx context.Context, _ *system, r *record) error {
	return onlyError(withRetry(middleware.Services{Node: r.caller.node}).Request(ctx, service, r.data()))
})

var retriedRequest = requestCall(atLeastOnce, func(ctx context.Context, s *system, r *record) error {
	return onlyError(withRetry(r.caller.node).Request(ctx, r.addressTo(s.pickReplica(r.caller)), r.data()))
})

var retriedKeyRequest = requestCall(atLeastOnce, func(ctx context.Context, _ *system, r *record) error {
	return onlyError(withRetry(middleware.Keys{Group: r.caller.keys}).Request(ctx, fabric.PID(r.addressToKey()), r.data()))
})

func sendInMode(mode fabric.Mode) func(context.Context, *system, *record) error {
	return func(ctx context.Context, s *system, r *record) error {
		to := r.addressTo(s.pickReplica(r.caller))
		return r.caller.node.SendMsg(ctx, &fabric.Message{To: to, Mode: mode, ID: r.id, Data: r.data()})
	}
}

var (
	sendFast     = call{interval: messageInterval, delivery: atMostOnce, control: plainPublishRow, do: sendInMode(fabric.Fast)}
	sendAcked    = requestCall(exactlyOnce, sendInMode(fabric.Acked))
	sendReliable = requestCall(exactlyOnce, sendInMode(fabric.Reliable))
)

var sendDurable = storeCall(stored, func(ctx context.Context, s *system, r *record) error {
	return r.caller.node.SendMsg(ctx, &fabric.Message{To: r.addressTo(s.pickSurvivor()), Mode: fabric.Durable, Data: r.data()})
})

var broadcastDurable = call{
	interval: broadcastInterval, delivery: storedForAll,
	do: func(ctx context.Context, _ *system, r *record) error {
		return r.caller.node.SendMsg(ctx, &fabric.Message{To: fabric.Everyone, Mode: fabric.Durable, Data: r.data()})
	},
}

// publishOrder feeds the consumer group. The row is about that group, so the plain client retries.
var publishOrder = storeCall(stored, func(ctx context.Context, _ *system, r *record) error {
	return retryPlainCall(ctx, func(ctx context.Context) error {
		return onlyError(r.caller.js.Publish(ctx, "orders."+r.orderKey(), r.data(), jetstream.WithMsgID(string(r.data()))))
	})
})

// retryPlainCall repeats a call of nats.go until it succeeds or ctx ends.
func retryPlainCall(ctx context.Context, do func(context.Context) error) error {
	for {
		attempt, cancel := context.WithTimeout(ctx, time.Second)
		err := do(attempt)
		cancel()
		if err == nil || ctx.Err() != nil {
			return err
		}
		time.Sleep(50 * time.Millisecond)
	}
}

var readLeader = storeCall(noMessage, func(ctx context.Context, _ *system, r *record) error {
	return onlyError(r.caller.election.Leader(ctx))
})

var inspectLock = storeCall(noMessage, func(ctx context.Context, _ *system, r *record) error {
	info, err := lock.Inspect(ctx, r.caller.node, steadyName)
	if err == nil && len(info.Holders) != 1 {
		return fmt.Errorf("the lock has %d holders, want 1", len(info.Holders))
	}
	return err
})

var tryTakenLock = storeCall(noMessage, func(ctx context.Context, _ *system, r *record) error {
	l, err := r.caller.locks.TryAcquire(ctx, steadyName)
	switch {
	case err == nil:
		l.Release(ctx) // a long outage may have ended the holder's lease
		return errors.New("got a lock that another holds")
	case errors.Is(err, lock.ErrTaken):
		return nil
	}
	return err
})

var takeFreeLock = storeCall(noMessage, func(ctx context.Context, _ *system, r *record) error {
	return r.caller.locks.Do(ctx, string(r.data()), func(context.Context, *lock.Lock) error { return nil })
})

var getValue = storeCall(noMessage, func(ctx context.Context, s *system, r *record) error {
	owner, _, err := s.pickOwner(ctx, r)
	if err != nil {
		return err
	}
	return onlyError(owner.keys.Get(ctx, fmt.Sprint("value-", r.id)))
})

// putValue uses a key of its own, because a Put is not retried once a later one for its key has begun.
var putValue = storeCall(noMessage, func(ctx context.Context, s *system, r *record) error {
	owner, partition, err := s.pickOwner(ctx, r)
	if err != nil {
		return err
	}
	key := fmt.Sprint("value-", r.id)
	err = owner.keys.Put(ctx, partition, key, r.data())
	if err == nil {
		r.storedKey = key
	}
	if _, notHeld := owner.keys.Token(partition); errors.Is(err, balance.ErrNotHeld) && notHeld != nil {
		return nil // a deploy has moved the partition meanwhile
	}
	return err
})

// checkStoredValues reads back the value of each Put that has returned nil.
func (s *system) checkStoredValues() {
	reader := s.replica(thirdHost)
	for _, r := range s.ledger.records {
		if r.storedKey == "" {
			continue
		}
		if got := natstest.Must(reader.keys.Get(s.t.Context(), r.storedKey))(s.t); !bytes.Equal(got, r.data()) {
			s.t.Errorf("Group.Put returned nil, but %s is %q, want %q", r.storedKey, got, r.data())
		}
	}
}

// pickOwner chooses a replica to make the call r, and a partition that it holds.
func (s *system) pickOwner(ctx context.Context, r *record) (owner *replica, partition int, err error) {
	for ; ctx.Err() == nil; time.Sleep(time.Millisecond) {
		owner, partition = s.replica(rand.N(replicaCount)), rand.N(partitions)
		if _, err := owner.keys.Token(partition); err == nil && !owner.stopping.Load() && !owner.lost.Load() {
			r.from = owner.process
			return owner, partition, nil
		}
	}
	return nil, 0, errors.New("no replica holds a partition")
}

// runUnderTraffic makes the calls of all rows before, during and after event. A call does not wait
// for the previous one. It returns when all accepted messages should have been handled.
func (s *system) runUnderTraffic(event func(*system)) {
	traffic, stop := context.WithCancel(s.t.Context())
	defer s.calls.Wait() // also if the event fails the test
	defer stop()
	for _, row := range callRows {
		s.calls.Go(func() {
			for traffic.Err() == nil {
				s.calls.Go(func() { s.makeCall(row.name, row.call, s.pickCaller()) })
				time.Sleep(rand.N(2 * row.call.interval * time.Duration(s.slowdown.Load())))
			}
		})
	}

	s.timeline.traffic.from = time.Now()
	pauseAbout(500 * time.Millisecond)
	event(s)
	s.timeline.traffic.to = time.Now()

	stop()
	s.calls.Wait()
	time.Sleep(deliveryTimeout)
}

func (s *system) makeCall(row string, call call, c *caller) {
	ctx, cancel := context.WithTimeout(s.t.Context(), callTimeout)
	defer cancel()
	r := s.ledger.begin(row, c)
	r.err = call.do(ctx, s, r)
	r.ended = time.Now()
}
