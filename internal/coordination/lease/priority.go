package lease

import (
	"context"
	"errors"
	"slices"
	"time"

	"github.com/natsfabric/natsfabric/internal/base/pause"
)

// The holder of a claim stores the priorities of the waiting candidates in the claim's record. When
// the claim is free, each candidate lets the higher ones come first. Unlike a message, the record
// also reaches a candidate that arrives after the term, such as the former holder.

const (
	// priorityWindow is how long a candidate waits for each higher priority. After a crash, a
	// candidate needs up to four round trips to take the claim, and it may be far from the server.
	priorityWindow = time.Second
	// maxWaitingPriorities limits that wait, because the preferred candidates may have crashed too.
	maxWaitingPriorities = 3
)

// priorityDelay returns how long a candidate with this priority waits after the term of r.
func (r ClaimRecord) priorityDelay(priority int) time.Duration {
	var delay time.Duration
	for _, waiting := range r.WaitingPriorities {
		if waiting > priority {
			delay += priorityWindow
		}
	}
	return min(delay, maxWaitingPriorities*priorityWindow)
}

// SetWaitingPriorities stores the priorities of the waiting candidates in the background. They must
// be in descending order, and calls must not overlap. A claim without priorities needs no write.
func (g *Grant) SetWaitingPriorities(priorities []int) {
	priorities = slices.Compact(slices.Clone(priorities))
	priorities = priorities[:min(len(priorities), maxWaitingPriorities)]
	if g.policy.Priority == 0 && slices.Equal(priorities, []int{0}) {
		priorities = nil
	}
	if slices.Equal(priorities, g.waitingPriorities.Get()) {
		return
	}

	g.waitingPriorities.Store(priorities)
	g.c.s.spawn(func() {
		if err := g.storeWaitingPriorities(g.held); err != nil {
			g.c.s.cfg.Logger.Debug("cannot store the candidates' priorities", "key", g.c.key, "err", err)
		}
	})
}

// storeWaitingPriorities rewrites the claim's record until it has the newest priorities.
func (g *Grant) storeWaitingPriorities(ctx context.Context) error {
	ctx, drop, err := g.writer.acquire(ctx)
	if err != nil {
		return err
	}
	defer drop()

	for n := 0; !slices.Equal(g.writer.storedPriorities, g.waitingPriorities.Get()); n++ {
		err := g.rewriteClaim(ctx)
		if errors.Is(err, ErrFenced) || err != nil && pause.Backoff(ctx, n) != nil {
			return err
		}
	}
	return nil
}
