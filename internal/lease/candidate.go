package lease

import (
	"context"
	"time"

	"github.com/natsfabric/natsfabric/internal/kv"
)

// A candidate waits for a claim, for one acquisition. Only one goroutine may use a candidate.
type candidate struct {
	c       *Claim
	p       Policy
	claim   *kv.Watch // nil until there is something to wait for
	proof   *proof    // nil if the candidate searches for none
	deposed Holder    // the holder in the newest record, if vacant has returned because of evidence against it
}

func (w *candidate) close() {
	w.unprove()
	if w.claim != nil {
		w.claim.Close()
	}
}

// vacant waits until this session may take the claim. It returns the revision that must guard the write, and
// the record of the last term. If the policy does not allow it to wait for a holder, the error is [ErrTaken].
func (w *candidate) vacant(ctx context.Context, hold *Hold) (rev uint64, last ClaimRecord, err error) {
	c, p := w.c, w.p
	defer w.close()
	c.vacancy.Store(true)
	e, err := c.s.b.Get(ctx, c.key)
	for err == nil {
		var r ClaimRecord
		w.deposed = Holder{}
		if e.Value != nil {
			if r, err = ParseClaim(e); err != nil {
				break
			}
		}
		if r.Held() && r.PID == c.s.cfg.PID && r.Inc == hold.Incarnation {
			return e.Rev, r, nil // a record of ours that was left behind: nobody else can have the claim
		}
		free := !r.Held()
		if !free {
			if p.Seen != nil {
				p.Seen(r.Holder(e.Rev))
			}
			if free, e, err = w.outlive(ctx, e, r); !free {
				continue
			}
		}
		var changed bool
		if changed, e, err = w.giveWay(ctx, e, r); err == nil && !changed {
			return e.Rev, r, nil
		}
	}
	return 0, last, err
}

// A proof is the search for a proof that one holder's process has ended. The candidate keeps the search while it
// waits for that holder: a search that begins later may find the process dead, which proves nothing.
type proof struct {
	pid    string
	inc    uint64
	search *errand
	leave  func()
}

// open reports whether the search has found the proof, or still goes on.
func (p *proof) open() bool {
	select {
	case <-p.search.done:
		return p.search.err == nil
	default:
		return true
	}
}

// prove makes sure that the candidate searches for a proof that the holder in r has ended, and for no other
// proof. r may name no holder; then prove returns nil.
func (w *candidate) prove(r ClaimRecord) *errand {
	if p := w.proof; p != nil && p.pid == r.PID && p.inc == r.Inc && p.open() {
		return p.search
	}
	w.unprove()
	if r.PID == "" {
		return nil
	}
	s := w.c.s
	p := &proof{pid: r.PID, inc: r.Inc}
	p.search, p.leave = s.together(task{taskWitness, r.PID, r.Inc}, func(ctx context.Context) error {
		err := s.witness(ctx, r.PID, r.Inc)
		if err != nil && ctx.Err() == nil {
			s.cfg.Logger.Debug("no proof to be had: waiting for the lease", "pid", r.PID, "err", err)
		}
		return err
	})
	w.proof = p
	return p.search
}

// unprove ends the search for a proof.
func (w *candidate) unprove() {
	if w.proof != nil {
		w.proof.leave()
		w.proof = nil
	}
}

// watch makes sure that the candidate watches the claim.
func (w *candidate) watch(ctx context.Context) (err error) {
	if w.claim == nil {
		w.claim, err = w.c.s.b.WatchRecord(ctx, w.c.key)
	}
	return err
}

// newer returns the claim's record and true if it is newer than e.
func (w *candidate) newer(e kv.Entry) (kv.Entry, bool) {
	entries, _ := w.claim.Take()
	for _, n := range entries {
		if n.Rev > e.Rev {
			return n, true
		}
	}
	return e, false
}

// outlive waits until the incarnation that r names is over, or until there is a newer record of the claim than
// e. It returns that newer record. If this process is one of those that watch the holder, outlive also ends the
// holder's incarnation when its lease has run out. With Policy.Depose, evidence counts as the end.
func (w *candidate) outlive(ctx context.Context, e kv.Entry, r ClaimRecord) (over bool, _ kv.Entry, err error) {
	s := w.c.s
	if w.p.Free {
		pid, err := s.b.Get(ctx, KeyPID(r.PID))
		switch {
		case err != nil:
			return false, e, err
		case isOver(pid, r.Inc):
			return true, e, nil
		case isPID(pid) && w.evidence(ctx, e, r) == nil:
			w.deposed = r.Holder(e.Rev)
			return true, e, nil
		case isPID(pid):
			return false, e, ErrTaken
		}
		// The PID has no claim, so the holder probably ended long ago: see Conclude.
	}
	return w.await(ctx, e, r)
}

// await is the part of outlive that waits.
func (w *candidate) await(ctx context.Context, e kv.Entry, r ClaimRecord) (over bool, _ kv.Entry, err error) {
	if err := w.watch(ctx); err != nil {
		return false, e, err
	}
	w.c.vacancy.Store(false)
	defer w.c.vacancy.Store(true)
	near, again := true, (<-chan struct{})(nil)
	if w.p.Near != nil {
		near, again = w.p.Near()
	}
	var proven <-chan struct{}
	if near && w.p.Proof {
		if search := w.prove(r); search != nil {
			proven = search.done
		}
	}
	end, leave := w.c.s.awaitOver(r.PID, r.Inc, near)
	defer leave()
	evidence, stop := w.awaitEvidence(ctx, e, r)
	defer stop()
	for {
		select {
		case <-ctx.Done():
			return false, e, context.Cause(ctx)
		case <-end.done:
			return end.err == nil, e, end.err
		case <-evidence:
			w.deposed = r.Holder(e.Rev)
			return true, e, nil
		case <-proven:
			if w.proof.open() {
				return true, e, nil
			}
			proven = nil // there is no proof: the lease decides
		case <-again:
			return false, e, nil
		case <-w.claim.Changed():
			if n, ok := w.newer(e); ok {
				return false, n, nil
			}
		}
	}
}

// giveWay waits before this process takes a free claim. It leaves the claim first to the process that it was
// handed to, and then to the candidates that come before this one. If there is a newer record than e, giveWay
// returns it, and changed is true. A record does not say how long it has been there. So the process that a
// claim was handed to always gets its whole time.
func (w *candidate) giveWay(ctx context.Context, e kv.Entry, r ClaimRecord) (changed bool, _ kv.Entry, err error) {
	var wait time.Duration
	given := r.State == stateHandover && r.To != w.c.s.cfg.PID
	if given {
		wait = handoverWindow
	}
	if e.Value == nil && e.Rev > 0 { // somebody removed the record, perhaps while its holder lives
		given, wait = true, patience(w.c.s.b.Longest())
	}
	if w.p.Delay != nil && r.To != w.c.s.cfg.PID {
		wait += w.p.Delay()
	}
	if wait <= 0 || w.p.Free && !given {
		return false, e, nil
	}
	if err := w.watch(ctx); err != nil {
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
		case <-w.claim.Changed():
			if n, ok := w.newer(e); ok {
				return true, n, nil
			}
		}
	}
}

// awaitOver returns an errand that is done when incarnation inc of pid is over. If ends is set, the errand ends
// the incarnation when its lease has run out.
func (s *Session) awaitOver(pid string, inc uint64, ends bool) (e *errand, leave func()) {
	if ends {
		return s.together(task{taskOutlive, pid, inc}, func(ctx context.Context) error { return s.outlive(ctx, pid, inc, nil) })
	}
	return s.together(task{taskAwaitEnd, pid, inc}, func(ctx context.Context) error { return s.awaitEnd(ctx, pid, inc) })
}

// Conclude reports whether incarnation inc of pid is over, for a caller that asks again and again.
//
// A PID may have no claim. The server forgets the claim some time after the process has left or died: see keepLeft and
// keepDead. A person can remove the claim, or write something else over it, at any time. If the bucket went back in
// time, the claim may be older than inc. Then no record says that the incarnation is over. But absence proves nothing.
// So Conclude ends such an incarnation in the background, as every challenger does, which takes the longest lease of the
// fabric.
func (s *Session) Conclude(ctx context.Context, pid string, inc uint64) (over bool, err error) {
	e, err := s.b.Get(ctx, KeyPID(pid))
	if err == nil && (!isPID(e) || e.Rev < inc) {
		s.awaitOver(pid, inc, true) // nobody calls leave, so the errand goes on until the incarnation is over
	}
	return isOver(e, inc), err
}

// awaitEnd waits until incarnation inc of pid is over. It leaves it to the coordinator of the members to end the
// incarnation. That coordinator knows only PIDs that have a claim. So if pid has none, awaitEnd is outlive.
func (s *Session) awaitEnd(ctx context.Context, pid string, inc uint64) error {
	w, err := s.b.WatchRecord(ctx, KeyPID(pid))
	if err != nil {
		return err
	}
	defer w.Close()
	for known := false; ; { // there is a claim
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
			return s.outlive(ctx, pid, inc, nil)
		}
	}
}
