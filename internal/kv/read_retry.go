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

// retryRead calls read with the timeout of one request, and retries as [WithReadTimeout] says. The
// timeout doubles with each retry, so that a read succeeds even if it is always slow.
func retryRead(ctx context.Context, limit time.Duration, read func(limit time.Duration) error) error {
	deadline := time.Now().Add(readTimeoutOf(ctx))
	for {
		err := read(limit)
		limit = min(2*limit, time.Until(deadline))
		if !errors.Is(err, context.DeadlineExceeded) || ctx.Err() != nil || limit <= 0 {
			return err
		}
	}
}

// ErrSilent means that requests have timed out while the server replied to a ping.
var ErrSilent = errors.New("the server replies, but JetStream does not")

// pingDelay is how long a request to JetStream may take before the server is pinged. It leaves most
// of the shortest timeout of a request for the reply.
const pingDelay = 250 * time.Millisecond

// ReadOrDetectOutage makes a small read that tells an outage from a slow request, without waiting
// for the retries of [WithReadTimeout]. If read is slow, it pings the server and then calls read a
// second time. If only the ping gets a reply, the error wraps [ErrSilent], unless this process's
// permissions can be the cause. The calls are concurrent, because the first may use up all the
// time of ctx.
func ReadOrDetectOutage[T any](ctx context.Context, nc *nats.Conn, read func(context.Context) (T, error)) (T, error) {
	var (
		serverReplied bool
		second        T
		secondErr     error
		wg            sync.WaitGroup
	)
	once := WithReadTimeout(ctx, 0)
	check, stopCheck := context.WithTimeout(once, maxRequestTimeout) // a ping needs a deadline
	wg.Go(func() {
		serverReplied = pause.For(check, pingDelay) == nil && nc.FlushWithContext(check) == nil
		if serverReplied {
			second, secondErr = read(check)
		}
	})
	first, err := read(once)
	stopCheck()
	wg.Wait()

	secondUnanswered := errors.Is(secondErr, context.Canceled) || errors.Is(secondErr, context.DeadlineExceeded)
	switch {
	case !errors.Is(err, context.DeadlineExceeded):
		return first, err
	case serverReplied && !secondUnanswered:
		return second, secondErr
	case serverReplied && !errors.Is(nc.LastError(), nats.ErrPermissionViolation):
		return first, fmt.Errorf("%w: %w", ErrSilent, err)
	case readTimeoutOf(ctx) > 0:
		return read(ctx)
	}
	return first, err
}
