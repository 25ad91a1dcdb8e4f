package roster

import (
	"cmp"
	"context"
	"errors"
	"slices"
	"sync"
	"time"

	"github.com/natsfabric/natsfabric/internal/base/pause"
	"github.com/natsfabric/natsfabric/internal/coordination/lease"
	"github.com/natsfabric/natsfabric/internal/coordination/record/memberrecord"
	"github.com/natsfabric/natsfabric/internal/kv"
	"github.com/natsfabric/natsfabric/internal/protocol/bucketkey"
)

// Sync reads the view. There may be no coordinator to remove members that have gone, so for a node
// that only follows, Sync filters them out according to their own records. The follower repeats
// this whenever no beacon has arrived for long.
//
// A member gets the view as it is stored, because it looks there for the reservation of its PID.
func (r *Roster) Sync(ctx context.Context) error {
	temporary := func(err error) bool {
		_, foreign := errors.AsType[*lease.ForeignError](err)
		return !foreign
	}
	return pause.Retry(ctx, temporary, func() error {
		if r.cfg.Source != nil {
			return r.advanceToStoredView(ctx, &View{})
		}
		return r.sync(ctx)
	})
}

// sync sets the view to the filtered form of the stored one. It publishes only the final result, so that
// readers do not see dead members appear and disappear.
func (r *Roster) sync(ctx context.Context) error {
	for again := true; again; {
		was := r.view.Get()
		var claim claimRead
		var wg sync.WaitGroup // the three reads take one round trip together
		wg.Go(func() { claim.entry, claim.entryErr = r.bucket.Get(ctx, bucketkey.RosterClaim(r.cfg.Name)) })
		wg.Go(func() { claim.now, claim.clockErr = r.bucket.Clock(ctx) })
		v, err := r.readStoredView(ctx)
		wg.Wait()
		if err != nil {
			return err
		}
		if v.Epoch != 0 && v.olderThan(was) {
			r.olderViewSeen.Set()
		}
		if v.olderThan(was) || !was.olderThan(v) && !was.filtered {
			v = was // this one also has the suspects
		}
		left, err := r.withoutDeparted(ctx, v, claim)
		if err != nil {
			return err
		}
		r.view.Update(func(now *View) (*View, bool) {
			newer, other := now.olderThan(v), !now.sameMembers(left)
			again = !newer && now != was && !v.olderThan(now) && other // the same view was published concurrently, unfiltered
			return left, newer || now == was && other
		})
	}
	return nil
}

// A claimRead is the result of reading the roster's claim and the server's clock. Its errors matter only for a view that
// has members, because otherwise there may be no bucket.
type claimRead struct {
	entry              kv.Entry
	now                time.Time
	entryErr, clockErr error
}

// sameMembers reports whether o, a view of the same epoch, has the same members.
func (v *View) sameMembers(o *View) bool {
	return v.filtered == o.filtered && slices.EqualFunc(v.Members, o.Members, (*Member).equal)
}

// hasActiveCoordinator reports whether a coordinator keeps the view up to date. e is the roster's claim. A
// new coordinator of the fabric does not count yet, because it must watch each member for a lease before it
// removes that member.
func (r *Roster) hasActiveCoordinator(ctx context.Context, e kv.Entry, now time.Time) (bool, error) {
	claim, foreign := lease.ParseClaim(e)
	if foreign != nil || !claim.Held() {
		return false, nil
	}
	s, alive, err := lease.AliveAs(ctx, r.bucket, claim.PID)
	fresh := r.cfg.Name == bucketkey.MembersRoster && claim.Term > 1 && now.Sub(e.Stored) < r.bucket.MaxLease()*11/10
	return alive && s.Inc == claim.Inc && !fresh, err
}

// withoutDeparted returns v without the members that have gone, or v itself if it has an active
// coordinator.
func (r *Roster) withoutDeparted(ctx context.Context, v *View, claim claimRead) (*View, error) {
	if len(v.Members) == 0 {
		return v, nil
	}
	if err := cmp.Or(claim.clockErr, claim.entryErr); err != nil {
		return nil, err
	}
	now := claim.now
	if kept, err := r.hasActiveCoordinator(ctx, claim.entry, now); kept || err != nil {
		return v, err
	}
	group, isGroup := bucketkey.GroupOfRoster(r.cfg.Name)
	keys := make([]string, 0, 3*len(v.Members))
	for _, m := range v.Members {
		keys = append(keys, bucketkey.PIDClaim(m.PID), bucketkey.Session(m.PID))
		if isGroup {
			keys = append(keys, bucketkey.GroupMember(group, m.PID))
		}
	}
	entries, err := r.bucket.GetAll(ctx, keys)
	if err != nil {
		return nil, err
	}
	records := make(map[string]kv.Entry, len(entries))
	for _, e := range entries {
		records[e.Key] = e
	}
	present := *v
	present.Gone = slices.Clone(v.Gone)
	present.Members = slices.DeleteFunc(slices.Clone(v.Members), func(m *Member) bool {
		claim := records[bucketkey.PIDClaim(m.PID)]
		if s, alive := lease.Alive(claim, records[bucketkey.Session(m.PID)], now); alive && s.Inc == m.Inc {
			left := isGroup && leftGroup(records[bucketkey.GroupMember(group, m.PID)])
			if left {
				present.Gone = append(present.Gone, Departure{PID: m.PID, Inc: m.Inc})
			}
			return left
		}
		c, err := lease.ParsePID(claim)
		left := err == nil && c.Left() && claim.Rev > m.Inc
		present.Gone = append(present.Gone, Departure{PID: m.PID, Inc: m.Inc, Failed: !left})
		return true
	})
	if len(present.Members) == len(v.Members) {
		return v, nil
	}
	present.sorted, present.filtered = false, true
	return &present, nil
}

// leftGroup reports whether the member record of a balance group says that the member has left, or has expired since.
func leftGroup(e kv.Entry) bool {
	r, ok := memberrecord.Parse(e)
	return e.Value == nil || ok && r.Gone
}
