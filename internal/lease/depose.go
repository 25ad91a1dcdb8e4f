package lease

import (
	"context"
	"errors"
	"strings"
	"sync"

	"github.com/natsfabric/natsfabric/internal/kv"
	"github.com/natsfabric/natsfabric/internal/pause"
)

// The claim of a roster grants nothing by itself: each view is written under the revision of the view before, and never
// over a higher token. So that claim, and no other, may be taken on evidence, before its holder's lease has run out.

// errNoRoster refuses Policy.Depose for any other claim.
var errNoRoster = errors.New("only the claim of a roster may be taken on evidence")

// errRenews: there is evidence against the holder of a claim, but the holder renews its session.
var errRenews = errors.New("the holder renews its session")

// check returns an error if p must not be used for the claim key.
func (p Policy) check(key string) error {
	if p.Depose != nil && !strings.HasPrefix(key, prefixRoster) {
		return errNoRoster
	}
	return nil
}

// awaitEvidence calls evidence in the background, until stop is called. found is closed when there is evidence.
func (w *candidate) awaitEvidence(ctx context.Context, e kv.Entry, r ClaimRecord) (found <-chan struct{}, stop func()) {
	if w.p.Depose == nil {
		return nil, func() {}
	}
	done := make(chan struct{})
	ctx, cancel := context.WithCancel(ctx)
	var wg sync.WaitGroup
	wg.Go(func() {
		for w.evidence(ctx, e, r) != nil {
			if pause.For(ctx, w.c.s.cfg.Lease) != nil {
				return
			}
		}
		close(done)
	})
	return done, func() { cancel(); wg.Wait() }
}

// evidence returns nil when there is evidence that the holder in r has ended. e is the entry of r.
//
// Evidence can be wrong again and again, for example if two servers lose each other and both reach a third. Two processes
// would then take the claim from each other for ever. So wrong evidence counts once: if the holder has itself deposed a
// process that has renewed its session since, the holder must also miss a renewal.
func (w *candidate) evidence(ctx context.Context, e kv.Entry, r ClaimRecord) error {
	if w.p.Depose == nil {
		return ErrTaken
	}
	if err := w.p.Depose(ctx, r.Holder(e.Rev)); err != nil || r.Deposed == "" {
		return err
	}
	s := w.c.s
	before, err := s.b.Get(ctx, KeySession(r.Deposed))
	if err != nil || !isSession(before, r.DeposedInc) || before.Rev < e.Rev {
		return err
	}
	return s.missesRenewal(ctx, r.PID)
}

// missesRenewal returns nil if the session of pid is not renewed for half of its lease.
func (s *Session) missesRenewal(ctx context.Context, pid string) error {
	first, err := s.b.Get(ctx, KeySession(pid))
	if err == nil {
		err = pause.For(ctx, s.leaseIn(first)/2)
	}
	if err != nil {
		return err
	}
	second, err := s.b.Get(ctx, KeySession(pid))
	if err == nil && second.Rev != first.Rev {
		return errRenews
	}
	return err
}

// Deposed returns the incarnation from which the claim was taken on evidence. pid is empty if there was none.
func (g *Grant) Deposed() (pid string, inc uint64) { return g.record.Deposed, g.record.DeposedInc }
