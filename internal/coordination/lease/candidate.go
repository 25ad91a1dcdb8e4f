package lease

import (
	"context"
	"time"

	"github.com/natsfabric/natsfabric/internal/kv"
	"github.com/natsfabric/natsfabric/internal/protocol/bucketkey"
)

// A candidate is the state of one acquisition while it waits for a claim. It is not safe for concurrent
// use.
type candidate struct {
	c          *Claim
	policy     Policy
	claimWatch *kv.Watch  // nil until there is something to wait for
	exitWatch  *exitWatch // nil unless the candidate watches the holder's process
	deposed    Holder     // set if awaitVacancy returned on evidence that this holder has ended
}

func (ca *candidate) close() {
	ca.stopExitWatch()
	if ca.claimWatch != nil {
		ca.claimWatch.Close()
	}
}

// awaitVacancy waits until this session may take the claim. It returns the revision for the
// compare-and-set, and the record of the previous term. If the policy forbids waiting for a holder, the
// error is [ErrTaken].
func (ca *candidate) awaitVacancy(ctx context.Context, hold *Hold) (rev uint64, last ClaimRecord, err error) {
	c, p := ca.c, ca.policy
	defer ca.close()
	c.seesVacancy.Store(true)
	e, err := c.s.b.Get(ctx, c.key)
	for err == nil {
		var r ClaimRecord
		ca.deposed = Holder{}
		if e.Value != nil {
			if r, err = ParseClaim(e); err != nil {
				break
			}
		}
		if r.Held() && r.PID == c.s.cfg.PID && r.Inc == hold.Incarnation {
			return e.Rev, r, nil // our own leftover record, so nobody else can hold the claim
		}
		free := !r.Held()
		if !free {
			if p.Seen != nil {
				p.Seen(r.Holder(e.Rev))
			}
			if free, e, err = ca.awaitHolderEnd(ctx, e, r); !free {
				continue
			}
		}
		var changed bool
		if changed, e, err = ca.deferToOthers(ctx, e, r); err == nil && !changed {
			return e.Rev, r, nil
		}
	}
	return 0, last, err
}

// An exitWatch waits for the kernel to report that one holder's process has exited. The candidate keeps it
// for as long as it waits for that holder, because a watch only proves an exit if it saw the process alive
// first.
type exitWatch struct {
	pid   string
	inc   uint64
	wait  *sharedWait
	leave func()
}

// usable reports whether the watch is still running or has seen the exit.
func (w *exitWatch) usable() bool {
	select {
	case <-w.wait.done:
		return w.wait.err == nil
	default:
		return true
	}
}

// watchExit watches the process of the holder in r, and stops watching any other. It returns nil if r names
// no holder.
func (ca *candidate) watchExit(r ClaimRecord) *sharedWait {
	if p := ca.exitWatch; p != nil && p.pid == r.PID && p.inc == r.Inc && p.usable() {
		return p.wait
	}
	ca.stopExitWatch()
	if r.PID == "" {
		return nil
	}
	s := ca.c.s
	p := &exitWatch{pid: r.PID, inc: r.Inc}
	p.wait, p.leave = s.joinSharedWait(waitKey{waitForExit, r.PID, r.Inc}, func(ctx context.Context) error {
		err := s.awaitProcessExit(ctx, r.PID, r.Inc)
		if err != nil && ctx.Err() == nil {
			s.cfg.Logger.Debug("cannot watch the holder's process: waiting for its lease to expire", "pid", r.PID, "err", err)
		}
		return err
	})
	ca.exitWatch = p
	return p.wait
}

// stopExitWatch stops watching the holder's process.
func (ca *candidate) stopExitWatch() {
	if ca.exitWatch != nil {
		ca.exitWatch.leave()
		ca.exitWatch = nil
	}
}

// watchClaim starts the watch of the claim's record, unless it is running.
func (ca *candidate) watchClaim(ctx context.Context) (err error) {
	if ca.claimWatch == nil {
		ca.claimWatch, err = ca.c.s.b.WatchRecord(ctx, ca.c.key)
	}
	return err
}

// newerRecord returns the claim's record and true if it is newer than e.
func (ca *candidate) newerRecord(e kv.Entry) (kv.Entry, bool) {
	entries, _ := ca.claimWatch.Take()
	for _, n := range entries {
		if n.Rev > e.Rev {
			return n, true
		}
	}
	return e, false
}

// awaitHolderEnd waits until the incarnation in r is over, or until the claim has a newer record than e,
// which it then returns. If the policy has this process watch the holder, it also ends the holder's
// incarnation when the lease expires. With Policy.Depose, evidence of a crash counts as the end.
func (ca *candidate) awaitHolderEnd(ctx context.Context, e kv.Entry, r ClaimRecord) (over bool, _ kv.Entry, err error) {
	s := ca.c.s
	if ca.policy.NoWait {
		pid, err := s.b.Get(ctx, bucketkey.PIDClaim(r.PID))
		switch {
		case err != nil:
			return false, e, err
		case isOver(pid, r.Inc):
			return true, e, nil
		case isPID(pid) && ca.checkEvidence(ctx, e, r) == nil:
			ca.deposed = r.Holder(e.Rev)
			return true, e, nil
		case isPID(pid):
			return false, e, ErrTaken
		}
		// The PID has no claim, so the holder probably ended long ago: see PollOver.
	}
	return ca.awaitHolderChange(ctx, e, r)
}

// awaitHolderChange is the blocking part of awaitHolderEnd.
func (ca *candidate) awaitHolderChange(ctx context.Context, e kv.Entry, r ClaimRecord) (over bool, _ kv.Entry, err error) {
	if err := ca.watchClaim(ctx); err != nil {
		return false, e, err
	}
	ca.c.seesVacancy.Store(false)
	defer ca.c.seesVacancy.Store(true)
	near, nearChanged := true, (<-chan struct{})(nil)
	if ca.policy.WatchesHolder != nil {
		near, nearChanged = ca.policy.WatchesHolder()
	}
	var exited <-chan struct{}
	if near && ca.policy.WatchExit {
		if exit := ca.watchExit(r); exit != nil {
			exited = exit.done
		}
	}
	end, leave := ca.c.s.joinEndWait(r.PID, r.Inc, near)
	defer leave()
	evidence, stop := ca.awaitEvidence(ctx, e, r)
	defer stop()
	for {
		select {
		case <-ctx.Done():
			return false, e, context.Cause(ctx)
		case <-end.done:
			return end.err == nil, e, end.err
		case <-evidence:
			ca.deposed = r.Holder(e.Rev)
			return true, e, nil
		case <-exited:
			if ca.exitWatch.usable() {
				return true, e, nil
			}
			exited = nil // the process cannot be watched, so wait for the lease
		case <-nearChanged:
			return false, e, nil
		case <-ca.claimWatch.Changed():
			if n, ok := ca.newerRecord(e); ok {
				return false, n, nil
			}
		}
	}
}

// deferToOthers delays taking a free claim: first for the process that the claim was handed to, then for
// candidates of higher priority or rank. If a newer record than e appears meanwhile, it returns that record with
// changed set. A record does not show its age, so the target of a handover always gets the full delay.
func (ca *candidate) deferToOthers(ctx context.Context, e kv.Entry, r ClaimRecord) (changed bool, _ kv.Entry, err error) {
	var wait time.Duration
	mustWait := r.State == stateHandover && r.To != ca.c.s.cfg.PID
	if mustWait {
		wait = handoverWindow
	}
	if e.Value == nil && e.Rev > 0 { // the record was deleted, and its holder may still be working
		mustWait, wait = true, ca.c.s.LongestWait()
	}
	if r.To != ca.c.s.cfg.PID {
		wait += r.priorityDelay(ca.policy.Priority)
		if ca.policy.Delay != nil {
			wait += ca.policy.Delay()
		}
	}
	if wait <= 0 || ca.policy.NoWait && !mustWait {
		return false, e, nil
	}
	if err := ca.watchClaim(ctx); err != nil {
		return false, e, err
	}
	timer := time.NewTimer(wait)
	defer timer.Stop()
	for {
		select {
		case <-ctx.Done():
			return false, e, context.Cause(ctx)
		case <-timer.C:
			return false, e, nil
		case <-ca.claimWatch.Changed():
			if n, ok := ca.newerRecord(e); ok {
				return true, n, nil
			}
		}
	}
}

// joinEndWait returns a shared wait that finishes when incarnation inc of pid is over. If ends is set, the
// wait itself ends the incarnation when its lease expires.
func (s *Session) joinEndWait(pid string, inc uint64, ends bool) (e *sharedWait, leave func()) {
	if ends {
		return s.joinSharedWait(waitKey{waitForExpiry, pid, inc}, func(ctx context.Context) error { return s.awaitExpiry(ctx, pid, inc, nil) })
	}
	return s.joinSharedWait(waitKey{waitForEnd, pid, inc}, func(ctx context.Context) error { return s.awaitEnd(ctx, pid, inc) })
}

// PollOver reports whether incarnation inc of pid is over. It is for callers that poll.
//
// The PID's claim may be missing: it expires some time after the process has left or crashed (see
// leftPIDTTL and deadPIDTTL), and an operator can delete or overwrite it. After a rollback of the bucket,
// the claim may also be older than inc. No record then says that the incarnation is over, and absence
// proves nothing. So PollOver starts a challenger in the background, which ends the incarnation after the
// fabric's longest lease.
func (s *Session) PollOver(ctx context.Context, pid string, inc uint64) (over bool, err error) {
	e, err := s.b.Get(ctx, bucketkey.PIDClaim(pid))
	if err == nil && (!isPID(e) || e.Rev < inc) {
		s.joinEndWait(pid, inc, true) // leave is never called, so the wait runs until the incarnation is over
	}
	return isOver(e, inc), err
}

// awaitEnd waits until incarnation inc of pid is over, and relies on the members' coordinator to end it.
// The coordinator only knows PIDs that have a claim, so without one awaitEnd falls back to awaitExpiry.
func (s *Session) awaitEnd(ctx context.Context, pid string, inc uint64) error {
	w, err := s.b.WatchRecord(ctx, bucketkey.PIDClaim(pid))
	if err != nil {
		return err
	}
	defer w.Close()
	for known := false; ; { // known: the PID has a claim
		select {
		case <-ctx.Done():
			return context.Cause(ctx)
		case <-w.Changed():
		}
		entries, synced := w.Take()
		for _, e := range entries {
			if isOver(e, inc) {
				return nil
			}
			known = isPID(e)
		}
		if synced && !known {
			return s.awaitExpiry(ctx, pid, inc, nil)
		}
	}
}
