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

// A duty is the index and the environment for a worker's next start.
type duty struct {
	index, total int
	env          []string
}

// admitPoll is how often a worker checks whether it may start, while a newer share is on its way to the crew.
const admitPoll = 20 * time.Millisecond

// begin gives the crew the functions of its group. No worker starts before that.
func (c *crew) begin(share func() balance.Share, token func(int) (uint64, error)) {
	c.share, c.token = share, token
	close(c.joined)
}

// guard stops all workers at once when the member has lost its indices. The group's callbacks cannot do that,
// because they may still wait for a stop that began earlier. guard returns when the group has ended.
func (c *crew) guard(ctx context.Context, g *balance.Group) {
	for s := range g.Shares(ctx) {
		if s.First < 0 {
			c.lose()
		}
	}
}

// lose stops all workers, unless the member has indices again.
func (c *crew) lose() {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.stopAll != nil && c.share().First < 0 {
		c.stopAll()
		c.settled = false
	}
}

// admit waits until the member has the index that w is to start for, and the total is right. If a change
// makes that impossible, w gets a new duty or ctx ends.
func (c *crew) admit(ctx context.Context, w *worker) (env []string, ok bool) {
	select {
	case <-c.joined:
	case <-ctx.Done():
		return nil, false
	}
	for {
		d := w.duty.Load()
		if now := c.share(); now.First >= 0 && now.Has(d.index) && now.Total == d.total {
			token, err := c.token(d.index)
			switch {
			case err == nil:
				return append(slices.Clone(d.env), fmt.Sprint("FABRIC_WORKER_TOKEN=", token)), ctx.Err() == nil
			case errors.Is(err, balance.ErrNotStrict):
				return d.env, ctx.Err() == nil
			}
		}
		if pause.For(ctx, admitPoll) != nil {
			return nil, false
		}
	}
}

// blame ends the crew with an error if ch could not be killed.
func (c *crew) blame(ch *process.Child) {
	if err := ch.Refusal(); err != nil {
		c.end(err)
	}
}
