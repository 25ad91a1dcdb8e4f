package roster

import (
	"context"
	"time"

	"github.com/natsfabric/natsfabric/internal/base/pause"
)

// rollbackReadInterval is how often a follower reads a view that is older than its own.
const rollbackReadInterval = time.Second

// followRollbacks lets a node that only follows go back to an older view, until ctx ends.
//
// After a rollback of the bucket, the members that have seen later views raise the tokens above
// those. If none of them still runs, the tokens stay lower, and a follower would ignore all further
// views. It may be unable to write, and it holds nothing, so it gives up its own view instead.
func (r *Roster) followRollbacks(ctx context.Context) {
	for {
		select {
		case <-ctx.Done():
			return
		case <-r.olderViewSeen:
		}

		have := r.view.Get()
		stored, ok := r.awaitLastingOlderView(ctx, have)
		if !ok {
			continue
		}
		r.view.Update(func(now *View) (*View, bool) { return stored, !have.olderThan(now) })
		r.requestRead() // the view may have members that have gone
	}
}

// awaitLastingOlderView returns the stored view if it is older than have, in all reads for longer
// than a deposed server can reply. A missing view does not count, because it says nothing new.
func (r *Roster) awaitLastingOlderView(ctx context.Context, have *View) (stored *View, ok bool) {
	began := time.Now()
	for {
		sent := time.Now()
		stored, err := r.readStoredView(ctx)
		if err != nil || stored.Epoch == 0 || !stored.olderThan(have) {
			return nil, false
		}
		if sent.Sub(began) > r.bucket.StaleWindow()+rollbackReadInterval/2 {
			return stored, true
		}
		if pause.For(ctx, rollbackReadInterval) != nil {
			return nil, false
		}
	}
}
