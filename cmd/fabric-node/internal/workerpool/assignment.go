package workerpool

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/natsfabric/natsfabric/balance"
	"github.com/natsfabric/natsfabric/cmd/fabric-node/internal/process"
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

// watchForLoss stops all workers as soon as the member loses its indices. The group's callbacks cannot do
// that, because they may still be waiting for an earlier stop. It returns when the group has ended.
func (p *pool) watchForLoss(ctx context.Context, g *balance.Group) {
	for s := range g.Shares(ctx) {
		if s.First < 0 {
			p.cancelWorkersIfLost()
		}
	}
}

// cancelWorkersIfLost stops all workers, unless the member has regained indices.
func (p *pool) cancelWorkersIfLost() {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.cancelWorkers != nil && p.share().First < 0 {
		p.cancelWorkers()
		p.stable = false
	}
}

// awaitOwnership waits until the member holds the index of w's assignment under the same total, and returns
// the environment for the command. If a change makes that impossible, w gets a new assignment or ctx is
// canceled.
func (p *pool) awaitOwnership(ctx context.Context, w *worker) (env []string, ok bool) {
	select {
	case <-p.joined:
	case <-ctx.Done():
		return nil, false
	}
	for {
		d := w.assignment.Load()
		if now := p.share(); now.First >= 0 && now.Has(d.index) && now.Total == d.total {
			token, err := p.token(d.index)
			switch {
			case err == nil:
				return append(slices.Clone(d.env), fmt.Sprint("FABRIC_WORKER_TOKEN=", token)), ctx.Err() == nil
			case errors.Is(err, balance.ErrNotStrict):
				return d.env, ctx.Err() == nil
			}
		}
		if pause.For(ctx, startPollInterval) != nil {
			return nil, false
		}
	}
}

// endIfUnkillable ends the pool with an error if the child process could not be killed.
func (p *pool) endIfUnkillable(ch *process.Child) {
	if err := ch.KillError(); err != nil {
		p.end(err)
	}
}
