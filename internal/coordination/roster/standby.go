package roster

import (
	"context"
	"errors"
	"log/slog"
	"math/rand/v2"
	"time"

	"github.com/natsfabric/natsfabric/internal/base/pause"
	"github.com/natsfabric/natsfabric/internal/coordination/lease"
	"github.com/natsfabric/natsfabric/internal/kv"
	"github.com/natsfabric/natsfabric/internal/protocol/bucketkey"
)

// A standbyState is what a node needs to decide whether to wait for the coordinator's claim.
type standbyState struct {
	inc            uint64    // the incarnation of this node
	lastHeard      time.Time // when a coordinator was last heard, or when inc began
	triedFreeClaim bool      // inc has already tried to take a free claim
	jitter         float64   // from 0 to 1; spreads the silence timeouts of the members
}

// silenceTimeout returns how long a member that is no regular standby waits for a beacon before it becomes
// one. By then, the regular standbys have had time to replace a crashed coordinator. The jitter keeps a
// thousand members from starting at once.
func (s standbyState) silenceTimeout(members int, lease time.Duration) time.Duration {
	spread := min(time.Duration(max(0, members-smallRosterSize))*5*time.Millisecond, beaconInterval)
	every := idleBeaconInterval(members)
	return max(2*every, every+lease*11/10) + time.Duration(s.jitter*float64(spread))
}

// permissionRetryDelay is how long a node waits after it was denied permission to coordinate. It retries
// because permissions can change while it runs.
const permissionRetryDelay = time.Minute

// candidateLoop coordinates whenever this node can get the claim, until ctx or the session ends.
func (r *Roster) candidateLoop(ctx context.Context) {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	defer context.AfterFunc(r.cfg.Session.Leaving(), cancel)()
	for n := 0; ; {
		standby, err := r.awaitCandidacy(ctx)
		if err != nil {
			return
		}
		if err = r.acquireAndCoordinate(ctx, standby); err == nil {
			n = 0
			continue
		}
		if errors.Is(err, kv.ErrPermission) {
			// A healthy member without a stated role is denied whenever its coordinator leaves.
			if r.isMemberOf(r.view.Get()) {
				r.logger().Info("not permitted to coordinate", "err", err)
			} else {
				r.logger().Warn("waiting for a coordinator, because this user may not be one; start a process with the role candidate", "err", err)
			}
			pause.For(ctx, permissionRetryDelay) // the loop sees whether ctx has ended
			continue
		}
		if ctx.Err() == nil && !errors.Is(err, lease.ErrLeft) { // the session may end before ctx does
			r.logger().Warn("not coordinating", "err", err)
		}
		pause.SlowBackoff(ctx, n) // a foreign view needs an operator
		n++
	}
}

// awaitCandidacy returns when this node should try to acquire the claim, either as a standby or as a
// newcomer. It fails only when ctx ends.
//
// A standby waits for the claim. A newcomer, which has just joined, tries once: it takes the claim only if
// that is free or its holder is absent. After that it gives the coordinator time to add it to the view.
// Otherwise a thousand nodes that join at once would all watch the claim in vain.
func (r *Roster) awaitCandidacy(ctx context.Context) (standby bool, _ error) {
	for {
		_, changed := r.view.Load()
		_, session := r.cfg.Session.State()
		if ctx.Err() != nil {
			return false, context.Cause(ctx)
		}
		standby, wait := r.shouldStandBy()
		if standby || r.takeNewcomerAttempt() {
			return standby, nil
		}
		timer := time.NewTimer(wait)
		select {
		case <-ctx.Done():
		case <-changed:
		case <-session:
		case <-timer.C:
		}
		timer.Stop()
	}
}

// shouldStandBy reports whether this node should wait for the claim. If not, the caller should check again
// after wait.
func (r *Roster) shouldStandBy() (standby bool, wait time.Duration) {
	st, _ := r.cfg.Session.State()
	if st.Hold == nil {
		return false, beaconInterval
	}
	v := r.view.Get()
	r.mu.Lock()
	if r.standby.inc != st.Hold.Incarnation {
		r.standby = standbyState{inc: st.Hold.Incarnation, lastHeard: time.Now(), jitter: rand.Float64()}
	}
	t := r.standby
	r.mu.Unlock()
	me, _ := v.Find(r.cfg.Session.PID())
	member := me.Inc == t.inc
	limit := t.silenceTimeout(len(v.Members), r.bucket.MaxLease())
	if !member {
		limit = r.cfg.Ceiling * 3 / 2
	}
	silence := time.Since(t.lastHeard)
	return r.isRegularStandby(v) || silence > limit, max(limit-silence, 0) + time.Millisecond
}

// isRegularStandby reports whether this node waits for the claim even while beacons arrive.
func (r *Roster) isRegularStandby(v *View) bool {
	me, _ := v.Find(r.cfg.Session.PID())
	return r.isMemberOf(v) && (len(v.Members) <= smallRosterSize || v.countOlderCandidates(me.Inc) < maxStandbys)
}

// countOlderCandidates returns how many members that could take over joined before the incarnation inc, up
// to maxStandbys.
func (v *View) countOlderCandidates(inc uint64) (n int) {
	for _, m := range v.Members {
		if m.PID != v.PID && m.Inc < inc && !m.OwnOnly {
			if n++; n == maxStandbys {
				break
			}
		}
	}
	return n
}

// takeNewcomerAttempt returns true once per incarnation.
func (r *Roster) takeNewcomerAttempt() bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	first := !r.standby.triedFreeClaim && r.standby.inc != 0
	r.standby.triedFreeClaim = true
	return first
}

// noteCoordinatorHeard notes that a coordinator was heard.
func (r *Roster) noteCoordinatorHeard() {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.standby.lastHeard = time.Now()
}

// acquireAndCoordinate acquires the claim, and coordinates while it holds it. A standby stops waiting when
// it no longer needs to be one. A newcomer does not wait for the holder, and is not interrupted by the
// previous coordinator's view.
func (r *Roster) acquireAndCoordinate(ctx context.Context, standby bool) error {
	wait, cancel := context.WithCancel(ctx)
	defer cancel()
	watched := make(chan struct{})
	go func() { // cancels the wait when this node stops being a standby
		defer close(watched)
		for {
			v, changed := r.view.Load()
			var again <-chan time.Time
			if !r.isRegularStandby(v) {
				again = time.After(beaconInterval) // a coordinator may be heard without changing the view
			}
			select {
			case <-wait.Done():
				return
			case <-changed:
			case <-again:
			}
			if still, _ := r.shouldStandBy(); standby && !still {
				cancel()
			}
		}
	}()
	g, err := r.coordinatorClaim.AcquireBy(wait, r.claimPolicy(standby))
	cancel()
	<-watched
	switch {
	case err == nil:
	case errors.Is(err, lease.ErrTaken):
		return nil
	case ctx.Err() == nil && wait.Err() != nil && errors.Is(err, context.Canceled):
		return nil // this node is no longer a standby
	default:
		return err
	}
	pid, inc := g.Deposed()
	if pid != "" {
		r.logger().Info("replaced an unreachable coordinator", "pid", pid)
	}
	if r.cfg.Evidence != nil {
		r.cfg.Evidence.noteTakeover(takeover{incarnation{pid, inc}, !standby})
	}
	r.logger().Info("became the coordinator")
	err = r.coordinate(ctx, g)
	if errors.Is(err, kv.ErrPermission) {
		r.logger().Warn("the coordinator lacks a permission; grant it, or stop this process so that another takes over", "err", err)
	}
	if cause := context.Cause(g.Context()); errors.Is(cause, lease.ErrDeposed) {
		r.logger().Warn("another process took over as coordinator, because this one was unreachable; if that recurs, check the network", "err", cause)
	}
	release, done := context.WithTimeout(context.WithoutCancel(ctx), r.cfg.Session.Lease())
	defer done()
	if failed := g.Release(release); release.Err() == nil { // after a timeout, the session keeps trying to release the claim
		err = errors.Join(err, failed)
	}
	return err
}

// logger returns a logger that names the roster's group. The fabric's own roster has none.
func (r *Roster) logger() *slog.Logger {
	if group, ok := bucketkey.GroupOfRoster(r.cfg.Name); ok {
		return r.cfg.Logger.With("group", group)
	}
	return r.cfg.Logger
}
