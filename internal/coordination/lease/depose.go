package lease

import (
	"context"
	"errors"
	"sync"

	"github.com/natsfabric/natsfabric/internal/base/pause"
	"github.com/natsfabric/natsfabric/internal/kv"
	"github.com/natsfabric/natsfabric/internal/protocol/bucketkey"
)

// A roster's claim protects nothing by itself: each view is written by compare-and-set on the previous
// view, and never over a higher fencing token. So this claim, and no other, may be taken on evidence of a
// crash, before its holder's lease has expired.

// errNoRoster refuses Policy.Depose for any other claim.
var errNoRoster = errors.New("only the claim of a roster may be taken on evidence")

// errRenews means that the holder of a claim still renews its session, despite the evidence of a crash.
var errRenews = errors.New("the holder renews its session")

// check returns an error if p must not be used for the claim key.
func (p Policy) check(key string) error {
	if p.Depose != nil && !bucketkey.IsRosterClaim(key) {
		return errNoRoster
	}
	return nil
}

// awaitEvidence calls checkEvidence in the background until stop is called. found is closed when there is
// evidence.
func (ca *candidate) awaitEvidence(ctx context.Context, e kv.Entry, r ClaimRecord) (found <-chan struct{}, stop func()) {
	if ca.policy.Depose == nil {
		return nil, func() {}
	}
	done := make(chan struct{})
	ctx, cancel := context.WithCancel(ctx)
	var wg sync.WaitGroup
	wg.Go(func() {
		for ca.checkEvidence(ctx, e, r) != nil {
			if pause.For(ctx, ca.c.s.cfg.Lease) != nil {
				return
			}
		}
		close(done)
	})
	return done, func() { cancel(); wg.Wait() }
}

// checkEvidence returns nil when there is evidence that the holder in r has crashed. e is the entry of r.
//
// Evidence can be wrong repeatedly, for example if two servers lose their route while both reach a third.
// Two processes would then keep taking the claim from each other. So wrong evidence is accepted only once:
// if the holder has itself deposed a process that has renewed its session since, the holder must also miss
// a renewal.
func (ca *candidate) checkEvidence(ctx context.Context, e kv.Entry, r ClaimRecord) error {
	if ca.policy.Depose == nil {
		return ErrTaken
	}
	if err := ca.policy.Depose(ctx, r.Holder(e.Rev)); err != nil || r.Deposed == "" {
		return err
	}
	s := ca.c.s
	before, err := s.b.Get(ctx, bucketkey.Session(r.Deposed))
	if err != nil || !isSession(before, r.DeposedInc) || before.Rev < e.Rev {
		return err
	}
	return s.missesRenewal(ctx, r.PID)
}

// missesRenewal returns nil if the session of pid is not renewed for half of its lease.
func (s *Session) missesRenewal(ctx context.Context, pid string) error {
	first, err := s.b.Get(ctx, bucketkey.Session(pid))
	if err == nil {
		err = pause.For(ctx, s.leaseOf(first)/2)
	}
	if err != nil {
		return err
	}
	second, err := s.b.Get(ctx, bucketkey.Session(pid))
	if err == nil && second.Rev != first.Rev {
		return errRenews
	}
	return err
}

// Deposed returns the incarnation from which the claim was taken on evidence. pid is empty if there was none.
func (g *Grant) Deposed() (pid string, inc uint64) { return g.record.Deposed, g.record.DeposedInc }
