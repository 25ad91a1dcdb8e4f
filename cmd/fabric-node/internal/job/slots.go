package job

import (
	"context"
	"errors"
	"sync"
	"time"

	"github.com/natsfabric/natsfabric/election"
	"github.com/natsfabric/natsfabric/fabric"
	"github.com/natsfabric/natsfabric/internal/coordination/inside"
	"github.com/natsfabric/natsfabric/internal/coordination/record/electionrecord"
	"github.com/natsfabric/natsfabric/internal/coordination/roster"
)

// spareCampaigners is how many waiting processes campaign in addition to one for each slot. They make sure that a slot
// is taken at once even if the list of members lags behind.
const spareCampaigners = 3

// freeSlotCheckInterval is how often a process far back in the queue tries the slots anyway. The processes ahead of it
// may have lost their slots and still be running, as with --on-loss ignore.
const freeSlotCheckInterval = 30 * time.Second

// awaitSlot waits until this process leads one of the slot elections of a limit, and returns that election's index.
//
// Every campaign reads each change of its election, so n campaigning processes would cost n² reads. Instead, the list of
// members serves as a queue, and a process campaigns only when few are ahead of it. A process ahead that crashes
// leaves the list.
func awaitSlot(ctx context.Context, node *fabric.Node, slots []*election.Election) (*election.Term, int, error) {
	check := time.NewTicker(freeSlotCheckInterval)
	defer check.Stop()
	for {
		view, changed := inside.Host(node).Members.View()
		if countAhead(view, string(node.PID())) < len(slots)+spareCampaigners {
			return campaignAny(ctx, slots)
		}
		select {
		case <-changed:
		case <-check.C:
			if term, index, err := tryAny(ctx, slots); !errors.Is(err, election.ErrTaken) {
				return term, index, err
			}
		case <-ctx.Done():
			return nil, 0, context.Cause(ctx)
		case <-node.Context().Done():
			return nil, 0, context.Cause(node.Context())
		}
	}
}

// countAhead returns how many members hold a slot of the same limit as pid, or will get one before it. If the view does
// not list pid, it returns 0, so that the process campaigns and does not depend on the view.
func countAhead(view *roster.View, pid string) (ahead int) {
	self, listed := view.Find(pid)
	if !listed {
		return 0
	}
	for _, m := range view.Members {
		if m.Inc < self.Inc && electionrecord.GetsSlotBefore(m.Meta, self.Meta) {
			ahead++
		}
	}
	return ahead
}

// tryAny leads the first of the elections that nobody leads, and returns its index. If there is none, the error wraps
// [election.ErrTaken].
func tryAny(ctx context.Context, elections []*election.Election) (term *election.Term, index int, err error) {
	for i, e := range elections {
		if term, err = e.Try(ctx); !errors.Is(err, election.ErrTaken) {
			return term, i, err
		}
	}
	return nil, 0, err
}

// campaignAny waits until this process leads one of the elections, and returns its index.
func campaignAny(ctx context.Context, elections []*election.Election) (term *election.Term, index int, err error) {
	if len(elections) > 1 { // concurrent campaigns would take all free slots at once
		if term, index, err = tryAny(ctx, elections); !errors.Is(err, election.ErrTaken) {
			return term, index, err
		}
	}
	campaigns, stop := context.WithCancel(ctx)
	defer stop()
	var first sync.Once
	var wg sync.WaitGroup
	for i, e := range elections {
		wg.Go(func() {
			t, failed := e.Campaign(campaigns)
			first.Do(func() { term, index, err, t = t, i, failed, nil })
			stop()
			if t != nil { // a second slot became free at the same moment
				_ = t.Resign(campaigns) // continues in the background
			}
		})
	}
	wg.Wait()
	return term, index, err
}
