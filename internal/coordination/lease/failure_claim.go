package lease

import (
	"cmp"
	"time"

	"github.com/natsfabric/natsfabric/internal/base/pause"
)

// LostTermText is the text of the failure of a term that ended with its lease, without an error of
// its work. It is stored, and package status recognizes it, so it must not change.
const LostTermText = "its process crashed or lost its lease"

// Fail marks the grant as failed. Its release then stores err, and counts the failures in a row.
func (g *Grant) Fail(err error) { g.failure.Store(g.currentRecord().nextFailure(failureText(err))) }

// MarkInterrupted says that the work under the current grant was asked to stop, so that its release
// is no success, and does not clear earlier failures.
func (c *Claim) MarkInterrupted() { c.interrupted.Store(c.grant.Load()) }

// Failed reports whether Fail has been called.
func (g *Grant) Failed() bool { return g.failure.Load() != nil }

// Stable reports whether the grant has lasted for StableAfter, which counts as a success.
func (g *Grant) Stable() bool { return time.Since(g.began) >= StableAfter }

// currentRecord returns the record with which the claim was taken, without the failures of earlier
// terms if the grant is stable.
func (g *Grant) currentRecord() ClaimRecord {
	r := g.record
	r.WaitingPriorities = g.waitingPriorities.Get()
	if g.Stable() {
		r.Failure, r.EarlierFailure = nil, nil
		r.Stable = r.Service
	}
	return r
}

// finalRecord returns the record to release. Work that has ended by itself without a failure has
// succeeded, unless it is a service.
func (g *Grant) finalRecord() ClaimRecord {
	r, failure := g.currentRecord(), g.failure.Load()
	if failure == nil && (r.Service || g.c.interrupted.Load() == g) {
		r.keepEarlierFailure()
		return r
	}
	r.Failure = failure
	r.EarlierFailure = nil
	return r
}

// recordStability rewrites the claim when the grant has become stable. After a crash, the next holder
// thus knows whether the service had worked, without comparing the clocks of two machines.
func (g *Grant) recordStability() {
	if pause.For(g.ctx, StableAfter) != nil {
		return
	}
	ctx, drop, err := g.writer.acquire(g.held)
	if err != nil {
		return
	}
	defer drop()

	if err := g.rewriteClaim(ctx); err != nil {
		g.c.s.cfg.Logger.Debug("cannot record that the term is stable", "key", g.c.key, "err", err)
	}
}

// LastFailure returns the newest failure in the record, or nil.
func (r ClaimRecord) LastFailure() *Failure { return cmp.Or(r.Failure, r.EarlierFailure) }

// nextFailure returns the failure of the term whose held record is r.
func (r ClaimRecord) nextFailure(text string) *Failure {
	f := &Failure{Text: text, Count: 1, PID: r.PID}
	if earlier := r.LastFailure(); earlier != nil {
		f.Count += earlier.Count
	}
	return f
}

// inheritFailure continues the count of failures in r, the first record of the term after last.
func (r *ClaimRecord) inheritFailure(last ClaimRecord) {
	switch {
	case !last.Held():
		r.Failure, r.EarlierFailure = last.Failure, last.EarlierFailure
	case last.Service && !last.Stable:
		r.EarlierFailure = last.nextFailure(LostTermText)
	}
}

// keepEarlierFailure prepares r for the release of a term that has neither failed nor succeeded.
func (r *ClaimRecord) keepEarlierFailure() {
	r.EarlierFailure = r.LastFailure()
	r.Failure = nil
}
