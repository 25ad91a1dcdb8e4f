package lock

import (
	"context"
	"math/rand/v2"
	"time"

	"github.com/natsfabric/natsfabric/internal/base/pause"
)

const (
	// A worker retries at once after up to maxQuickRetries conflicts in a row, because a request that backs off may be
	// overtaken. After that, it asks the other writers to wait at every delayEvery-th conflict.
	maxQuickRetries = 8
	delayEvery      = 4
	// maxConflictDelay limits the backoff of a worker that is being starved.
	maxConflictDelay = 200 * time.Millisecond
	// A crowd is arriving if the queue grows by crowdGrowth entries while a worker retries or backs off.
	crowdGrowth = 4
	// In a crowd, the first backoff is up to crowdAttempts times the duration of an attempt, so that there is time for
	// that many other processes. It doubles with each conflict up to a second, or up to maxCrowdDelay if attempts are slow.
	crowdAttempts = 16
	maxCrowdDelay = 4 * time.Second
	// Without a crowd, a worker whose record has pages backs off for up to pagedAttempts times the duration of an attempt.
	pagedAttempts = 4
)

// contention describes a worker's refused writes since its last successful step.
type contention struct {
	conflicts   int
	entries     int             // the length of the record after the first conflict, or at the last backoff for a crowd
	crowdDelays int             // how often the worker has backed off for a crowd
	rivals      map[string]bool // the PIDs that the record has named meanwhile
}

// onConflict waits as long as is due after a refused write. took is the duration of that attempt.
func (w *worker) onConflict(ctx context.Context, took time.Duration) {
	c := &w.contention
	c.conflicts++
	if c.conflicts <= 2 { // the first attempt used a cached record, or none
		c.entries = len(w.record.Entries)
	}
	switch {
	case w.isHolder():
	case len(w.record.Entries) >= c.entries+crowdGrowth:
		c.entries = len(w.record.Entries)
		w.backOffForCrowd(ctx, took)
		return
	case w.stored.Paged() && c.conflicts > 1:
		_ = pause.For(ctx, rand.N(pagedAttempts*max(took, time.Millisecond)))
	}
	w.avoidStarvation(ctx, took)
}

// isHolder reports whether the record gives this node a slot. A holder does not back off, because the whole
// queue waits for its release.
func (w *worker) isHolder() bool {
	for _, e := range w.record.Holders() {
		if e.PID == w.session.PID() {
			return true
		}
	}
	return false
}

// backOffForCrowd spreads out the attempts of many processes. Only one of the simultaneous attempts succeeds, and if the
// record has pages, each of the others writes and deletes them all. The request keeps its place in the queue meanwhile.
func (w *worker) backOffForCrowd(ctx context.Context, took time.Duration) {
	c := &w.contention
	first := crowdAttempts * max(took, time.Millisecond)
	limit := pause.Exponential(first, min(max(2*first, time.Second), maxCrowdDelay, w.session.Lease()), c.crowdDelays)
	c.crowdDelays++
	select {
	case <-time.After(rand.N(limit)):
	case <-w.wakeup: // a request has been made or withdrawn, or has been given a slot
	case <-ctx.Done():
	}
}

// avoidStarvation asks the other writers to wait. A node far from the server needs longer from its read to its write than
// a busy lock stays unchanged, and would otherwise lose every compare-and-set.
func (w *worker) avoidStarvation(ctx context.Context, took time.Duration) {
	c := &w.contention
	if c.conflicts < maxQuickRetries/2 {
		return
	}
	if c.rivals == nil {
		c.rivals = map[string]bool{}
	}
	for _, e := range w.record.Entries {
		c.rivals[e.PID] = true
	}
	if c.conflicts < maxQuickRetries || c.conflicts%delayEvery != 0 {
		return
	}
	_ = pause.For(ctx, rand.N(pause.Exponential(time.Millisecond, maxConflictDelay, c.conflicts/delayEvery)))
	for pid := range c.rivals {
		w.requestDelay(pid, w.key, 3*took) // for the writes that are in flight, and then one attempt
	}
}
