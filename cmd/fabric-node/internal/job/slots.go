package job

import (
	"context"
	"errors"
	"sync"

	"github.com/natsfabric/natsfabric/election"
)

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
