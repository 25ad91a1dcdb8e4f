package roster

import (
	"context"
	"errors"
	"maps"
	"slices"
	"sync"
	"time"

	"github.com/nats-io/nuid"

	"github.com/natsfabric/natsfabric/internal/kv"
	"github.com/natsfabric/natsfabric/internal/latest"
	"github.com/natsfabric/natsfabric/internal/lease"
	"github.com/natsfabric/natsfabric/internal/pause"
)

// coordinate writes views as long as the grant and the context until last. When one of them has ended, it
// returns nil. If it sees the view of a later coordinator, it returns an error.
func (r *Roster) coordinate(until context.Context, g *lease.Grant) error {
	ctx, cancel := context.WithCancel(g.Context())
	defer cancel()
	defer context.AfterFunc(until, cancel)()
	base, rev, err := r.loadBaseView(ctx, g)
	if err != nil {
		return unlessCanceled(ctx, err)
	}
	var count latest.Value[*Membership]
	failed := make(chan error, 1) // capacity 1: the census ends only once
	go func() {
		failed <- r.cfg.Source(ctx, base, func(c Membership) {
			c.Members = slices.Clone(c.Members)
			count.Store(&c)
		})
	}()
	defer func() { cancel(); <-failed; failed <- nil }()
	if r.cfg.Name == lease.RosterMembers { // one process of the fabric has to remove the pages that others left behind
		var sweep sync.WaitGroup
		sweep.Go(func() { r.bucket.SweepUntil(ctx) })
		defer func() { cancel(); sweep.Wait() }()
	}
	removed := make(chan struct{}, 1) // capacity 1: somebody may have removed the view
	stop, err := r.bucket.OnRemoval(r.key, func() {
		select {
		case removed <- struct{}{}:
		default:
		}
	})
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
				c = r.awaitQuiet(ctx, base, &count, a, soon, time.Since(last) > r.cfg.Ceiling && (r.cfg.StartIdle || !last.IsZero()))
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

// idleBeaconInterval returns how often a coordinator sends a beacon while nothing changes. Each beacon goes to all
// members. So the server delivers at most 100 of them a second, up to 2000 members.
func idleBeaconInterval(members int) time.Duration {
	return min(max(time.Duration(members)*beaconIntervalPerMember, beaconInterval), maxBeaconInterval)
}

// untilNextBeacon returns how long to wait for the next beacon, at most d. The beacons of all rosters come at the
// same moments, so that a node that follows several wakes up only once.
func untilNextBeacon(d time.Duration) time.Duration {
	return pause.UntilTick(time.Now(), d, beaconInterval)
}

// unlessCanceled returns nil if ctx has ended, because err is then only a consequence.
func unlessCanceled(ctx context.Context, err error) error {
	if ctx.Err() != nil {
		return nil
	}
	return err
}

// awaitQuiet waits until the window closes that the step a has opened, and returns the newest count. soon and
// calm make the window shorter, but only as long as a is still the next step. settle returns nil if ctx
// ends.
func (r *Roster) awaitQuiet(ctx context.Context, base *View, count *latest.Value[*Membership], a announcement, soon, calm bool) *Membership {
	beacons := time.NewTicker(r.cfg.Ceiling / 2) // new members must not believe that nobody coordinates
	defer beacons.Stop()
	now := time.Now()
	w := debounce{quiet: r.cfg.Quiet, ceiling: r.cfg.Ceiling, opened: now, changed: now, followUp: soon, afterIdle: calm}
	timer := time.NewTimer(time.Hour)
	defer timer.Stop()
	for {
		c, changed := count.Load()
		w.adaptToJoins(base, c)
		timer.Reset(time.Until(w.deadline()))
		select {
		case <-changed:
			if w.followUp || w.afterIdle { // a member that leaves is missed first in its wish, and then in the fabric's view
				if b, _, _ := base.planStep(count.Get()); b.same(a) {
					continue
				}
				w.followUp, w.afterIdle = false, false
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

// errSuperseded: a coordinator with a higher token has written a view. The bucket may have lost that view since.
var errSuperseded = errors.New("another coordinator came after")

// loadBaseView reads the view from which this coordinator goes on.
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
				v.unknownFields = kv.RestOf(e.Value, *v)
				v.rewrite = deposed != "" && v.Token < token // the last coordinator may live, and write until this token stops it
			}
			if known := r.view.Get(); err == nil && v.olderThan(known) {
				switch {
				case e.Rev == 0:
					// The bucket is new. The epochs go on, because followers ignore an older view with the same token.
					v.Epoch = known.Epoch
				case known.Token > token:
					err = errSuperseded // followers would ignore all views of this coordinator
				default:
					// A person has removed the view, or the bucket went back in time. The last view that the members
					// have seen says what they were given.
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
	for {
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
		value = v.unknownFields.Add(value)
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
		// The coordinator before has written a view late, so this one goes on from that view.
		if base, rev, err = r.loadBaseView(ctx, g); err != nil {
			return nil, 0, err
		}
	}
}

// keepAnnouncing announces a at each beacon until end is called. So followers do not believe that nobody
// coordinates while a write takes long.
func (r *Roster) keepAnnouncing(ctx context.Context, a announcement) (end func()) {
	ctx, cancel := context.WithCancel(ctx)
	done := make(chan struct{})
	go func() {
		defer close(done)
		ticker := time.NewTicker(beaconInterval)
		defer ticker.Stop()
		for {
			select {
			case <-ticker.C:
				r.announce(a)
			case <-ctx.Done():
				return
			}
		}
	}()
	return func() { cancel(); <-done }
}

// announce sends a to the followers. A follower that misses it learns of the view from the next beacon, or
// reads it then.
func (r *Roster) announce(a announcement) {
	r.noteCoordinatorHeard()
	err := r.cfg.Signals.Signal(r.signalKind, a.encode())
	if err != nil { // the step is too large, or the node is disconnected: announce only the epoch, now or later
		if err := r.cfg.Signals.Signal(r.signalKind, beaconOf(a.Epoch, a.Token, a.PID, nil).encode()); err != nil {
			r.cfg.Logger.Debug("view not announced", "roster", r.cfg.Name, "err", err)
		}
	}
}
