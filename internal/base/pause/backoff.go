package pause

import (
	"context"
	"math/rand/v2"
	"time"
)

// The usual backoff is short, so that after an outage the processes that were running before it get their
// requests through before any newcomer does.
const (
	firstBackoffDelay = 25 * time.Millisecond
	maxBackoffDelay   = 200 * time.Millisecond
)

// Backoff waits before the retry that follows a failed attempt, counted from 0. The delay starts at 25 ms and
// doubles up to 200 ms, plus a jitter of up to a quarter. If ctx ends first, Backoff returns its cause.
func Backoff(ctx context.Context, attempt int) error { return For(ctx, BackoffDelay(attempt)) }

// maxSlowBackoffDelay is the longest delay of SlowBackoff.
const maxSlowBackoffDelay = 32 * maxBackoffDelay

// SlowBackoff is [Backoff] for a failure that lasts until an operator acts. Its delay starts at 200 ms and doubles up to 6.4 s.
func SlowBackoff(ctx context.Context, attempt int) error {
	return For(ctx, AddJitter(Exponential(maxBackoffDelay, maxSlowBackoffDelay, attempt)))
}

// BeforeRetry waits for the longest delay of [Backoff]. It is for a caller that does not count its attempts.
func BeforeRetry(ctx context.Context) error { return For(ctx, AddJitter(maxBackoffDelay)) }

// BackoffUpTo is like [Backoff], but also caps the delay at limit before it adds the jitter.
func BackoffUpTo(ctx context.Context, attempt int, limit time.Duration) error {
	return For(ctx, AddJitter(Exponential(firstBackoffDelay, min(limit, maxBackoffDelay), attempt)))
}

// BackoffDelay returns how long [Backoff] would wait, for callers that do other work meanwhile.
func BackoffDelay(attempt int) time.Duration {
	return AddJitter(Exponential(firstBackoffDelay, maxBackoffDelay, attempt))
}

// Exponential returns first, doubled attempt times, but at most limit. It adds no jitter, and it does not
// overflow however large attempt is.
func Exponential(first, limit time.Duration, attempt int) time.Duration {
	attempt = max(attempt, 0)
	if first > limit>>attempt {
		return limit
	}
	return first << attempt
}

// AddJitter lengthens d by up to a quarter, so that processes that failed together do not retry together.
func AddJitter(d time.Duration) time.Duration { return d + rand.N(max(d/4, 1)) }
