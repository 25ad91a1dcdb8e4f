package consume

import (
	"context"
	"errors"
	"sync"
	"time"

	"github.com/nats-io/nats.go"
)

const (
	// silenceCheckInterval is how often a pullInbox checks that something has arrived.
	silenceCheckInterval = 2 * pullHeartbeat
	// maxInFlightWait limits the wait for deliveries between servers. It ends well before the
	// server deletes a reader's consumer for lack of pull requests.
	maxInFlightWait = consumerInactiveThreshold / 2
)

// A pullInbox receives the replies to the pull requests for one consumer.
type pullInbox struct {
	stream  streamClient
	sub     *nats.Subscription
	msgs    chan *nats.Msg // if it is full, nats.go drops messages, which causes errDeliveryGap
	changes chan nats.Status

	// silenceCheck is no ticker, because a tick that is read late can be followed by the next one
	// at once, with no time for a heartbeat between them.
	silenceCheck *time.Timer
	heard        bool // something has arrived since the previous check
}

// openInbox subscribes to a new inbox that buffers size messages. The caller must close it.
func (s streamClient) openInbox(size int) (*pullInbox, error) {
	nc := s.js.Conn()
	changes := nc.StatusChanged(nats.RECONNECTING, nats.CLOSED)
	msgs := make(chan *nats.Msg, size)
	sub, err := nc.ChanSubscribe(nc.NewInbox(), msgs)
	if err != nil {
		nc.RemoveStatusListener(changes)
		return nil, err
	}
	return &pullInbox{stream: s, sub: sub, msgs: msgs, changes: changes, silenceCheck: time.NewTimer(silenceCheckInterval)}, nil
}

func (in *pullInbox) close() {
	in.silenceCheck.Stop()
	in.sub.Unsubscribe()
	in.stream.js.Conn().RemoveStatusListener(in.changes)
}

// next returns the next delivery or status, or nil if the consumer is silent. It fails if the
// connection is lost or ctx ends.
func (in *pullInbox) next(ctx context.Context) (*nats.Msg, error) {
	defer func() { in.heard = true }()
	for len(in.msgs) == 0 { // this costs much less than the select
		select {
		case m := <-in.msgs:
			return m, nil
		case <-in.silenceCheck.C:
			in.silenceCheck.Reset(silenceCheckInterval)
			if !in.heard {
				return in.awaitInFlight(ctx)
			}
			in.heard = false
		case <-in.changes:
			return nil, errDisconnected
		case <-ctx.Done():
			return nil, context.Cause(ctx)
		}
	}
	return <-in.msgs, nil
}

// awaitInFlight is next for a consumer whose heartbeats are missing. They may be waiting behind a
// delivery on a slow link, so it returns nil only after a flush.
func (in *pullInbox) awaitInFlight(ctx context.Context) (*nats.Msg, error) {
	// The flush runs concurrently, so that the loss of its request delays no message.
	var flusher sync.WaitGroup
	defer flusher.Wait()
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	flushed := make(chan error, 1) // has room for the only result
	flusher.Go(func() { flushed <- in.stream.flushServerLinks(ctx) })

	select {
	case m := <-in.msgs:
		return m, nil
	case <-in.changes:
		return nil, errDisconnected
	case err := <-flushed:
		if err != nil || len(in.msgs) == 0 {
			return nil, err
		}
		return <-in.msgs, nil
	}
}

// flushServerLinks is like flush, whose ping reaches only the nearest server. It first requests the
// stream's information, because that reply waits behind the deliveries on a leaf link or gateway.
// A new consumer would need the same reply, so waiting for it does not delay a failover.
//
// A link can hold a whole pull window, so it retries after a timeout, for half a lease. On a link
// that is slower still, the lease expires anyway.
//
// The reply still overtakes deliveries on another connection. A route has a separate one for the
// system account, which carries the reply. And each server has its own gateway connection, so a
// consumer on a follower does not share that of the stream's leader.
func (s streamClient) flushServerLinks(ctx context.Context) error {
	deadline := time.Now().Add(min(s.node.Lease()/2, maxInFlightWait))
	for ctx.Err() == nil && time.Now().Before(deadline) {
		if _, err := s.info(ctx); !errors.Is(err, context.DeadlineExceeded) {
			break
		}
	}
	return s.flush(ctx)
}
