package workerpool

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/natsfabric/natsfabric/balance"
	"github.com/natsfabric/natsfabric/fabric"
	"github.com/natsfabric/natsfabric/internal/pause"
)

// An assignment is the index and the environment for a worker's next start.
type assignment struct {
	index, total int
	env          []string
}

// startPollInterval is how often a worker checks whether it may start, while the pool has not applied the
// newest share yet.
const startPollInterval = 20 * time.Millisecond

// attachGroup gives the pool access to its group. No worker starts before that.
func (p *pool) attachGroup(share func() balance.Share, token func(int) (uint64, error)) {
	p.share, p.token = share, token
	close(p.joined)
}

// recordLease is the group's OnAssign. It records the context that ends when the member must stop all work. The workers watch that
// themselves, because the group's callbacks may be waiting for one of them to finish.
func (p *pool) recordLease(ctx context.Context, _ []int) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.lease = fabric.Held(ctx)
}

// liveLease returns the context of recordLease, or nil if there is none or it has ended.
func (p *pool) liveLease() context.Context {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.lease == nil || p.lease.Err() != nil {
		return nil
	}
	return p.lease
}

// awaitOwnership waits until the member holds the index of w's assignment under the same total. It returns the
// environment for the command, and the lease under which it runs. If a change makes that impossible, w gets a
// new assignment or ctx is canceled.
func (p *pool) awaitOwnership(ctx context.Context, w *worker) (env []string, lease context.Context, ok bool) {
	select {
	case <-p.joined:
	case <-ctx.Done():
		return nil, nil, false
	}
	for {
		d, lease := w.assignment.Load(), p.liveLease()
		if now := p.share(); lease != nil && now.First >= 0 && now.Has(d.index) && now.Total == d.total {
			token, err := p.token(d.index)
			switch {
			case err == nil:
				return append(slices.Clone(d.env), fmt.Sprint("FABRIC_WORKER_TOKEN=", token)), lease, ctx.Err() == nil
			case errors.Is(err, balance.ErrNotStrict):
				return d.env, lease, ctx.Err() == nil
			}
		}
		if pause.For(ctx, startPollInterval) != nil {
			return nil, nil, false
		}
	}
}
