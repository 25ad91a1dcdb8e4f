package roster

import (
	"context"
	"errors"
	"maps"
	"slices"
	"sync"
	"time"

	"github.com/nats-io/nuid"

	"github.com/natsfabric/natsfabric/internal/base/latest"
	"github.com/natsfabric/natsfabric/internal/base/pause"
	"github.com/natsfabric/natsfabric/internal/base/wake"
	"github.com/natsfabric/natsfabric/internal/coordination/lease"
	"github.com/natsfabric/natsfabric/internal/coordination/locksweep"
	"github.com/natsfabric/natsfabric/internal/kv"
	"github.com/natsfabric/natsfabric/internal/protocol/bucketkey"
)

// coordinate writes views until the grant ends or the context until is canceled, and then returns nil. It
// returns an error if it finds the view of a later coordinator.
func (r *Roster) coordinate(until context.Context, g *lease.Grant) error {
	ctx, cancel := context.WithCancel(g.Context())
	defer cancel()
	defer context.AfterFunc(until, cancel)()
	base, rev, err := r.loadBaseView(ctx, g)
	if err != nil {
		return unlessCanceled(ctx, err)
	}
	var count latest.Value[*Membership]
	failed := make(chan error, 1) // capacity 1: the member source returns once
	go func() {
		failed <- r.cfg.Source(ctx, base, func(c Membership) {
			c.Members = slices.Clone(c.Members)
			count.Store(&c)
		})
	}()
	defer func() {
		cancel()
		<-failed //nolint:errcheck // this only waits for Source to return
		failed <- nil
	}()
	if r.cfg.Name == bucketkey.MembersRoster { // one process per fabric deletes orphaned pages and abandoned locks
		var sweep sync.WaitGroup
		sweep.Go(func() { r.bucket.Pages().SweepUntil(ctx) })
		sweep.Go(func() { locksweep.Sweeper{Session: r.cfg.Session, Logger: r.cfg.Logger}.Run(ctx) })
		defer func() { cancel(); sweep.Wait() }()
	}
	removed := wake.NewSignal() // somebody may have removed the view
	stop, err := r.bucket.OnRemoval(r.key, removed.Set)
	if err != nil {
		return unlessCanceled(ctx, err)
	}
	defer stop()
	var last time.Time             // when the last view was written
	var suspects map[string]uint64 // the suspects that were announced last
	timer := time.NewTimer(0)
	defer timer.Stop()
	for {
		c, changed := count.Load()
		var a announcement
		soon, due := false, false
		if c != nil {
			a, soon, due = base.planStep(c)
		}
		if due {
			if c.Plan == nil || !a.onlyEvidentFailures() {
				c = r.awaitQuiet(ctx, base, &count, a, soon, r.wasIdle(base, c, last))
			}
			if c == nil {
				return unlessCanceled(ctx, context.Cause(ctx))
			}
			if base, rev, err = r.writeView(ctx, g, base, rev, c); err != nil {
				return unlessCanceled(ctx, err)
			}
			last, suspects = time.Now(), c.Suspects
			timer.Reset(untilNextBeacon(beaconInterval))
			continue
		}
		if c != nil && !maps.Equal(c.Suspects, suspects) {
			suspects = c.Suspects
			r.setSuspects(beaconOf(base.Epoch, base.Token, base.PID, suspects))
			r.announce(base.beacon(r.cfg.Session.PID(), suspects))
		}
		select {
		case <-changed:
		case <-removed:
			if base, rev, err = r.loadBaseView(ctx, g); err != nil {
				return unlessCanceled(ctx, err)
			}
		case <-timer.C:
			r.announce(base.beacon(r.cfg.Session.PID(), suspects))
			timer.Reset(untilNextBeacon(idleBeaconInterval(len(base.Members))))
		case err := <-failed:
			failed <- nil
			return unlessCanceled(ctx, err)
		case <-ctx.Done():
			return nil
		}
	}
}

// wasIdle reports whether the change from base to c follows a quiet period, so that a short wait is
// enough. written is when this coordinator last wrote a view, or zero if it has written none.
func (r *Roster) wasIdle(base *View, c *Membership, written time.Time) bool {
	switch {
	case !written.IsZero():
		return time.Since(written) > r.cfg.Ceiling
	case c.Plan != nil && r.isMemberOf(base):
		// A member that takes over a group counts from the last view that it has seen. Otherwise
		// members that stop together would each move their work to the next one to stop.
		writtenJustNow := r.view.Get().olderThan(base) // its announcement has not arrived yet
		return !writtenJustNow && time.Since(r.advancedAt.Get()) > r.cfg.Ceiling
	}
	return r.cfg.StartIdle // any other cold start waits for the other processes
}

// idleBeaconInterval returns how often a coordinator sends a beacon while nothing changes. Each beacon goes
// to all members, so the interval grows with their number: the server delivers at most 100 beacons a
// second, up to 2000 members.
func idleBeaconInterval(members int) time.Duration {
	return min(max(time.Duration(members)*beaconIntervalPerMember, beaconInterval), maxBeaconInterval)
}

// untilNextBeacon returns the delay until the next beacon, at most d. The beacons of all rosters are
// aligned, so that a node that follows several wakes up only once.
func untilNextBeacon(d time.Duration) time.Duration {
	return pause.UntilTick(time.Now(), d, beaconInterval)
}

// unlessCanceled returns err, or nil if ctx has ended, because err is then only a consequence.
func unlessCanceled(ctx context.Context, err error) error {
	if ctx.Err() != nil {
		return nil
	}
	return err
}

// awaitQuiet debounces the change a, and returns the newest membership, or nil if ctx ends. soon and calm
// shorten the wait, but only while a remains the only pending change. The wait is short again once
// the changes complete a handover, because no further release can then share their view.
func (r *Roster) awaitQuiet(ctx context.Context, base *View, count *latest.Value[*Membership], a announcement, soon, calm bool) *Membership {
	beacons := time.NewTicker(r.cfg.Ceiling / 2) // new members must not conclude that there is no coordinator
	defer beacons.Stop()
	now := time.Now()
	w := debounce{quiet: r.cfg.Quiet, ceiling: r.cfg.Ceiling, opened: now, changed: now, followUp: soon, afterIdle: calm}
	timer := time.NewTimer(time.Hour)
	defer timer.Stop()
	c, changed := count.Load()
	for {
		w.adaptToJoins(base, c)
		timer.Reset(time.Until(w.deadline()))
		select {
		case <-changed:
			// The membership and its channel are loaded together. Otherwise a release in between
			// would never be examined, and a complete handover would wait the whole time.
			c, changed = count.Load()
			if soon || w.afterIdle {
				step, _, _ := base.planStep(c)
				// One departure is reported twice: by the member's record, and by the fabric's
				// view.
				if (w.followUp || w.afterIdle) && step.same(a) {
					continue
				}
				a = step
				w.followUp = soon && step.completesHandover(base)
				w.afterIdle = false
			}
			w.changed = time.Now()
		case <-beacons.C:
			r.announce(base.beacon(r.cfg.Session.PID(), c.Suspects))
		case <-timer.C:
			return c
		case <-ctx.Done():
			return nil
		}
	}
}

// completesHandover reports whether the step from base leaves the members as they are, and no
// release that base has asked for could still join it.
func (a announcement) completesHandover(base *View) bool {
	awaited := 0
	for _, m := range base.Members {
		if m.Revoking != "" {
			awaited++
		}
	}
	for _, m := range a.Set {
		before, ok := base.Find(m.PID)
		if !ok {
			return false
		}
		// With a move budget, the step may revoke more from m, whose release then needs a later
		// view anyway.
		if before.Revoking != "" && (m.Revoking == "" || m.RevokedAt > base.Epoch) {
			awaited--
		}
	}
	return awaited == 0 && len(a.Gone) == 0
}

// errSuperseded means that a coordinator with a higher token has written a view, even if the bucket has
// lost that view since.
var errSuperseded = errors.New("a newer coordinator has taken over")

// loadBaseView reads the view that this coordinator continues from, and returns it with its revision.
func (r *Roster) loadBaseView(ctx context.Context, g *lease.Grant) (*View, uint64, error) {
	token := g.Token
	deposed, _ := g.Deposed()
	for n := 0; ; n++ {
		e, err := r.bucket.Get(ctx, r.key)
		if err == nil {
			v, err := ParseView(e)
			if err == nil && v.Token > token {
				err = errSuperseded
			}
			if err == nil {
				v.rewrite = deposed != "" && v.Token < token // a deposed coordinator may be alive, and only a view with this token stops its writes
			}
			if known := r.view.Get(); err == nil && v.olderThan(known) {
				switch {
				case e.Rev == 0:
					// The bucket was recreated. Continue the epochs, because followers ignore an older view
					// with the same token.
					v.Epoch = known.Epoch
				case known.Token > token:
					err = errSuperseded // followers would ignore all views of this coordinator
				default:
					// The view was deleted, or the bucket was rolled back. Continue from the last view that
					// the members have seen, because it says what they hold.
					last := *known
					v, last.rewrite = &last, true
				}
			}
			return v, e.Rev, err
		}
		if err := pause.Backoff(ctx, n); err != nil {
			return nil, 0, err
		}
	}
}

// writeView writes the view that follows base and announces it.
func (r *Roster) writeView(ctx context.Context, g *lease.Grant, base *View, rev uint64, c *Membership) (*View, uint64, error) {
	for refusals := 0; ; refusals++ {
		a, _, due := base.planStep(c)
		if !due {
			return base, rev, nil // the changes have cancelled each other out
		}
		a.Token, a.PID = g.Token, r.cfg.Session.PID()
		v := base.apply(a)
		v.Nonce, v.lastStep = nuid.Next(), a
		value, err := v.encodeRecord()
		if err != nil {
			return nil, 0, err
		}
		if !g.Valid() {
			return nil, 0, lease.ErrLost
		}
		stopBeacons := r.keepAnnouncing(ctx, base.beacon(r.cfg.Session.PID(), c.Suspects))
		got, err := r.bucket.Settle(ctx, r.key, rev, value, 0)
		stopBeacons()
		if err == nil {
			r.cfg.Logger.Debug("view written", "roster", r.cfg.Name, "epoch", v.Epoch, "members", len(v.Members))
			r.advance(v)
			r.announce(a)
			return v, got, nil
		}
		if errors.Is(err, kv.ErrReplaced) || !errors.Is(err, kv.ErrRefused) {
			return nil, 0, err
		}
		if refusals > 0 { // the reads may be stale
			if err := pause.Backoff(ctx, refusals-1); err != nil {
				return nil, 0, err
			}
		}
		// A late write of the previous coordinator won the compare-and-set, so continue from its view.
		if base, rev, err = r.loadBaseView(ctx, g); err != nil {
			return nil, 0, err
		}
	}
}

// keepAnnouncing repeats a as a beacon until end is called, so that followers do not conclude from a slow
// write that there is no coordinator.
func (r *Roster) keepAnnouncing(ctx context.Context, a announcement) (end func()) {
	ctx, cancel := context.WithCancel(ctx)
	done := make(chan struct{})
	go func() {
		defer close(done)
		pause.Every(ctx, beaconInterval, func() { r.announce(a) })
	}()
	return func() { cancel(); <-done }
}

// announce sends a to the followers. A follower that misses it catches up at the next beacon.
func (r *Roster) announce(a announcement) {
	r.noteCoordinatorHeard()
	data := a.encode()
	for local := range r.localRosters().Range { // a signal reaches only other nodes
		if local != r {
			local.(*Roster).onAnnouncement(a.PID, data)
		}
	}

	err := r.cfg.Signals.Signal(r.signalKind, data)
	if err != nil { // the step is too large, or the node is disconnected: try to announce only the epoch
		if err := r.cfg.Signals.Signal(r.signalKind, beaconOf(a.Epoch, a.Token, a.PID, nil).encode()); err != nil {
			r.cfg.Logger.Debug("view not announced", "roster", r.cfg.Name, "err", err)
		}
	}
}
