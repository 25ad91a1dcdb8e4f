package kv

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"time"

	"github.com/nats-io/nats.go"

	"github.com/natsfabric/natsfabric/internal/pause"
)

type readTimeoutKey struct{}

// WithReadTimeout returns a context with which each read is retried until timeout has passed. By
// default, and with a timeout of 0, a read fails when its first request times out, because a node
// has retry loops of its own. A command has none.
func WithReadTimeout(ctx context.Context, timeout time.Duration) context.Context {
	return context.WithValue(ctx, readTimeoutKey{}, timeout)
}

func readTimeoutOf(ctx context.Context) time.Duration {
	timeout, _ := ctx.Value(readTimeoutKey{}).(time.Duration)
	return timeout
}

// ErrSilent means that a request has timed out while the server replied to a ping.
var ErrSilent = errors.New("the server replies, but JetStream does not")

// pingDelay is how long a request to JetStream may take before the server is pinged. It leaves most
// of the shortest timeout of a request for the reply.
const pingDelay = 250 * time.Millisecond

// ReadOrDetectOutage makes a small read, whose timeout shows an outage without waiting for the
// retries of [WithReadTimeout]. The error then wraps [ErrSilent], unless this process's connection
// or permissions can be the cause. The ping is concurrent, because read may use up all of ctx.
func ReadOrDetectOutage[T any](ctx context.Context, nc *nats.Conn, read func(context.Context) (T, error)) (T, error) {
	var serverReplied bool
	var wg sync.WaitGroup
	ping, stopPing := context.WithTimeout(ctx, maxRequestTimeout)
	wg.Go(func() { serverReplied = pause.For(ping, pingDelay) == nil && nc.FlushWithContext(ping) == nil })

	result, err := read(WithReadTimeout(ctx, 0))
	stopPing()
	wg.Wait()

	timedOut := errors.Is(err, context.DeadlineExceeded)
	switch {
	case timedOut && serverReplied && !errors.Is(nc.LastError(), nats.ErrPermissionViolation):
		return result, fmt.Errorf("%w: %w", ErrSilent, err)
	case timedOut && readTimeoutOf(ctx) > 0:
		return read(ctx)
	}
	return result, err
}
