// Package streamcopy creates a stream from a snapshot, with its consumers and all its replicas. It
// has what a migration and the restore of a backup share.
//
// It sends requests to the JetStream API directly, because package jetstream cannot restore a
// stream, and would drop the settings that it does not know.
package streamcopy

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"strconv"
	"strings"
	"sync"
	"time"

	"github.com/nats-io/nats.go"

	"github.com/natsfabric/natsfabric/internal/base/pause"
	"github.com/natsfabric/natsfabric/internal/nats/jsapi"
)

const (
	// StallTimeout limits a period in which a copy makes no progress. It is long because the
	// servers report none while they index a restored stream, or elect its consumers' leaders.
	StallTimeout = 10 * time.Minute

	// The timeout of a request that is retried doubles from the first of these to the second.
	firstReplyTimeout = time.Second
	maxReplyTimeout   = 30 * time.Second
	retryInterval     = 100 * time.Millisecond
	// minBusyBytes is how much must arrive within the timeout to extend it. Less may be
	// unrelated traffic, which must not delay a retry.
	minBusyBytes = 64 << 10
	// dispatchDelay is how long a reply may take from the connection to its request. nats.go passes
	// replies on in another goroutine, so the reply to a ping can overtake them.
	dispatchDelay = 100 * time.Millisecond
	// placementTimeout is how long to retry while the servers refuse to place a stream.
	placementTimeout = 10 * time.Second
)

// A Client sends requests to one JetStream.
type Client struct {
	Conn   *nats.Conn
	Domain string // empty for the JetStream of the connected server
}

// Subject returns the subject of an endpoint of the API, such as "STREAM.NAMES".
func (c Client) Subject(endpoint string) string {
	return jsapi.Prefix(c.Domain) + endpoint
}

// Request sends one request to an endpoint of the API, and decodes the reply. request and reply may
// be nil.
func (c Client) Request(ctx context.Context, endpoint string, request, reply any) error {
	var data []byte
	if request != nil {
		var err error
		if data, err = json.Marshal(request); err != nil {
			return err
		}
	}
	return c.requestRaw(ctx, c.Subject(endpoint), data, reply)
}

func (c Client) requestRaw(ctx context.Context, subject string, data []byte, reply any) error {
	msg, err := c.Conn.RequestWithContext(ctx, subject, data)
	if err != nil || len(msg.Data) == 0 {
		return err
	}
	return jsapi.Decode(msg.Data, reply)
}

// Retry is [Client.Request] for an idempotent request. It retries with a growing timeout until ctx
// ends, because there is no reply while a stream or the cluster has no leader.
func (c Client) Retry(ctx context.Context, endpoint string, request, reply any) error {
	return c.retryFrom(ctx, firstReplyTimeout, endpoint, request, reply)
}

// retryFrom is Retry with the timeout of the first attempt.
func (c Client) retryFrom(ctx context.Context, timeout time.Duration, endpoint string, request, reply any) error {
	subject := c.Subject(endpoint)
	var refusal error // the latest reply, which says more than a timeout
	for ; ; timeout = min(2*timeout, maxReplyTimeout) {
		err := c.requestWithin(ctx, timeout, endpoint, request, reply)
		if !errors.Is(err, context.DeadlineExceeded) && !jsapi.HasCode(err, jsapi.Unavailable) {
			return err
		}

		denied := c.Conn.LastError()
		if errors.Is(denied, nats.ErrPermissionViolation) && strings.Contains(denied.Error(), strconv.Quote(subject)) {
			return denied
		}
		if jsapi.HasCode(err, jsapi.Unavailable) {
			refusal = err
		}

		if cause := pause.For(ctx, retryInterval); cause != nil {
			if refusal != nil {
				return fmt.Errorf("no leader has replied to %s: %w (%v)", subject, cause, refusal)
			}
			return fmt.Errorf("no reply to %s: %w", subject, cause)
		}
	}
}

// requestWithin is [Client.Request] with a timeout, which a slow link extends up to
// maxReplyTimeout. A reply may be waiting behind others there, and a retry would only queue a
// second copy of it, until the server closes the connection as a slow consumer.
func (c Client) requestWithin(ctx context.Context, timeout time.Duration, endpoint string, request, reply any) error {
	try, cancel := context.WithTimeout(ctx, maxReplyTimeout)
	var timer sync.WaitGroup
	timer.Go(func() {
		c.awaitOverdue(try, timeout)
		cancel()
	})

	err := c.Request(try, endpoint, request, reply)
	cancel()
	timer.Wait()

	if errors.Is(err, context.Canceled) && ctx.Err() == nil {
		return context.DeadlineExceeded
	}
	return err
}

// awaitOverdue returns when a request that was just sent counts as lost, or when ctx ends. ctx must
// have a deadline.
func (c Client) awaitOverdue(ctx context.Context, timeout time.Duration) {
	// While large replies keep arriving, this one may be behind them on a link between servers.
	for busy := true; busy; {
		before := c.Conn.Stats().InBytes
		if pause.For(ctx, timeout) != nil {
			return
		}
		busy = c.Conn.Stats().InBytes-before >= minBusyBytes
	}

	// A single reply can take longer than the timeout. A ping waits for all that the connected
	// server has sent so far.
	if c.Conn.FlushWithContext(ctx) == nil {
		pause.For(ctx, dispatchDelay)
	}
}

// retryPlacement retries f while the servers refuse to place a stream, because their knowledge of
// each other may be stale. For a moment after they have connected, they consider their peers
// offline, or have not added them as voters. After a stream was deleted, they still count the
// storage that it had reserved.
func retryPlacement(ctx context.Context, f func() error) error {
	began := time.Now()
	retryable := func(err error) bool {
		return jsapi.HasCode(err, jsapi.NoPeers, jsapi.NoStorage) && time.Since(began) < placementTimeout
	}
	return pause.Retry(ctx, retryable, f)
}
