package election

import (
	"context"
	"time"

	"github.com/natsfabric/natsfabric/internal/base/pause"
	"github.com/natsfabric/natsfabric/internal/coordination/lease"
)

// JobLease is the recommended lease for the node of a job, together with fabric.Config.Guest. The
// last renewal may be 45 s old, 3/8 of the lease, when an outage begins. So a job needs these two
// minutes to survive an outage of a minute.
const JobLease = 2 * time.Minute

// awaitGuestExpiry waits until no guest can still hold a term from before the bucket was reopened. A bucket
// that was lost or rolled back stays closed for the longest lease that it allows, but a guest may have a
// longer one. Guests wait for the rest themselves, so that members need not.
func (e *Election) awaitGuestExpiry(ctx context.Context, g *lease.Grant) error {
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	defer context.AfterFunc(g.Context(), func() { cancel(context.Cause(g.Context())) })()

	var wait time.Duration
	err := pause.Retry(ctx, pause.AnyError, func() (err error) {
		wait, err = e.host.Session.GuestWait(ctx)
		return err
	})
	if err != nil || wait == 0 {
		return err
	}
	e.cfg.Logger.Warn("the bucket was recreated or restored: waiting until no earlier run can still be in progress", "election", e.cfg.Name, "for", wait.Round(time.Second))
	return pause.For(ctx, wait)
}
