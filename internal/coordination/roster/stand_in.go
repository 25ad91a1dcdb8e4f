package roster

import (
	"context"
	"math/rand/v2"
	"sync"
	"time"

	"github.com/natsfabric/natsfabric/internal/base/pause"
	"github.com/natsfabric/natsfabric/internal/coordination/lease"
	"github.com/natsfabric/natsfabric/internal/kv"
	"github.com/natsfabric/natsfabric/internal/protocol/bucketkey"
)

// A lost host can take the coordinator together with other members. The next coordinator begins to
// watch those only a lease later, so they would stay in the view for two leases. The regular
// standbys of the fabric therefore stand in while the coordinator's renewal is overdue: they
// challenge the members themselves, so that the two waits overlap.
//
// They use ordinary challengers, which count from their own creation, so no lease ends sooner than
// package lease allows. Standing in is only a shortcut: whatever it misses is left to the next
// coordinator. While the coordinator renews in time, it causes no traffic.
//
// So a lost member still stays for two leases or more if the regular standbys are lost with it. If
// the coordinator keeps changing, it can stay until one has run for a whole lease.

// standInReadGap is the pause between a standby's reads of the members' sessions. It keeps the
// standbys of a large fabric from overloading servers that may be the reason for the delay.
const standInReadGap = time.Millisecond

// standInLoop watches each coordinator of the fabric while this node is a regular standby and has
// its lease. It returns when ctx ends.
func (r *Roster) standInLoop(ctx context.Context) {
	for ctx.Err() == nil {
		v, viewChanged := r.view.Load()
		st, sessionChanged := r.cfg.Session.State()
		if coordinator, ok := r.coordinatorToWatch(v); ok && st.Hold != nil {
			r.watchCoordinator(ctx, coordinator, st.Hold)
		}

		select {
		case <-ctx.Done():
		case <-viewChanged:
		case <-sessionChanged:
		}
	}
}

// coordinatorToWatch returns the coordinator of v, if this node is one of its regular standbys.
func (r *Roster) coordinatorToWatch(v *View) (coordinator incarnation, ok bool) {
	m, found := v.Find(v.PID)
	if !found || m.PID == r.cfg.Session.PID() || !r.isRegularStandby(v) {
		return incarnation{}, false
	}
	return incarnation{pid: m.PID, inc: m.Inc}, true
}

// watchCoordinator stands in whenever a renewal of coordinator is overdue. It returns when hold
// ends, or when this node is no longer that coordinator's standby. The challenges continue under
// the next coordinator, whose own have only just begun.
func (r *Roster) watchCoordinator(ctx context.Context, coordinator incarnation, hold *lease.Hold) {
	// A standby watches this key anyway, and watches of one key share their subscription.
	session, err := r.bucket.Watch(ctx, bucketkey.Session(coordinator.pid))
	if err != nil {
		return // the connection is closed
	}
	defer session.Close()

	var overdue <-chan time.Time
	stopStandingIn := func() {}
	for {
		v, viewChanged := r.view.Load()
		if current, ok := r.coordinatorToWatch(v); !ok || current != coordinator {
			return
		}

		select {
		case <-ctx.Done():
			return
		case <-hold.Context(0).Done():
			return
		case <-viewChanged:
		case <-session.Changed():
			if renewal, ok := takeRenewal(session, coordinator); ok {
				// A coordinator that is back from an outage gives its members a lease to return,
				// which the standbys must not shorten.
				stopStandingIn()
				overdue = time.After(standInDelay(renewal))
			}
		case <-overdue:
			stopStandingIn = r.startStandingIn(ctx, v, hold)
		}
	}
}

// takeRenewal returns the new record of the watched session, if there is one and id has written it.
func takeRenewal(session *kv.Watch, id incarnation) (renewal lease.SessionRecord, ok bool) {
	entries, _ := session.Take()
	for _, e := range entries {
		if record, err := lease.ParseSession(e); err == nil && record.Inc == id.inc {
			return record, true
		}
	}
	return lease.SessionRecord{}, false
}

// standInDelay returns how long a standby waits for the renewal that follows this one. Because of
// the jitter, usually only one standby writes that a member has failed.
func standInDelay(renewal lease.SessionRecord) time.Duration {
	jitter := rand.N(renewal.Lease()/16 + 1)
	return renewal.OverdueAfter() + jitter
}

// startStandingIn challenges the members of v in the background, until stop is called.
//
// It also stops when hold ends. This node may then have to rejoin, and the challengers of a joining
// session do not give the others time to renew after an outage.
func (r *Roster) startStandingIn(ctx context.Context, v *View, hold *lease.Hold) (stop func()) {
	ctx, cancel := context.WithCancel(ctx)
	r.wg.Go(func() {
		defer cancel()
		defer context.AfterFunc(hold.Context(0), cancel)()
		r.challengeMembers(ctx, v)
	})
	return cancel
}

// challengeMembers reads the sessions of the other members of v, one at a time, and ends those that
// are not renewed within their lease. A live member costs two reads.
func (r *Roster) challengeMembers(ctx context.Context, v *View) {
	var wg sync.WaitGroup
	defer wg.Wait()
	for _, m := range v.Members {
		if m.PID == r.cfg.Session.PID() {
			continue
		}

		c := r.cfg.Session.Challenger(m.PID, m.Inc)
		e, err := r.readSessionWithRetry(ctx, m.PID)
		if err != nil {
			return
		}
		c.See(e)
		wg.Go(func() { r.challengeOnce(ctx, c, incarnation{pid: m.PID, inc: m.Inc}) })

		if pause.For(ctx, standInReadGap) != nil {
			return
		}
	}
}

// readSessionWithRetry reads the session of pid, and fails only when ctx ends. It retries slowly:
// after an outage the coordinator usually renews first, which ends ctx and saves all further reads.
func (r *Roster) readSessionWithRetry(ctx context.Context, pid string) (kv.Entry, error) {
	for {
		if e, err := r.bucket.Get(ctx, bucketkey.Session(pid)); err == nil {
			return e, nil
		}
		if err := pause.For(ctx, reconnectGrace); err != nil {
			return kv.Entry{}, err
		}
	}
}

// challengeOnce waits for the lease of the session that c has just seen, and makes one attempt to
// end member, unless that has renewed or left meanwhile.
func (r *Roster) challengeOnce(ctx context.Context, c *lease.Challenger, member incarnation) {
	_, leaseLeft := c.Challenge(ctx) // this early, it only says how long to wait
	if pause.For(ctx, leaseLeft) != nil {
		return
	}

	e, err := r.bucket.Get(ctx, bucketkey.Session(member.pid))
	if err != nil {
		return
	}
	if renewed := c.See(e); renewed {
		return
	}

	// A member that has left renews no more either, and Challenge would record it as failed.
	if over, err := r.cfg.Session.IsOver(ctx, member.pid, member.inc); err != nil || over {
		return
	}
	c.Challenge(ctx)
}
