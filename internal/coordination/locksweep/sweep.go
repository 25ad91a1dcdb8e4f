// Package locksweep removes the entries of ended processes from locks that nobody requests again. They
// remain when a holder crashes, and when a crash of the server brings back the record of a released
// lock.
//
// A sweep follows the rules in lock/worker.go: it removes an entry only when its incarnation is over,
// and only by compare-and-set. So any number of processes may sweep at the same time.
package locksweep

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"math/rand/v2"
	"slices"
	"time"

	"github.com/natsfabric/natsfabric/internal/base/pause"
	"github.com/natsfabric/natsfabric/internal/coordination/lease"
	"github.com/natsfabric/natsfabric/internal/coordination/record/lockrecord"
	"github.com/natsfabric/natsfabric/internal/kv"
	"github.com/natsfabric/natsfabric/internal/protocol/bucketkey"
)

const (
	firstSweepDelay = 10 * time.Second // a process that exits sooner could not finish a sweep
	sweepInterval   = time.Minute
	markerTTL       = sweepInterval - 5*time.Second // so that it has expired when its writer sweeps again
	// After a reconnect, a node waits between one and two times reconnectDelay, so that the other nodes
	// are back, and one node's marker stops the rest.
	reconnectDelay = time.Second

	// A sweep reads batchSize locks at a time. Run pauses for batchDelay after each, to spread the load.
	batchSize  = 32
	batchDelay = 64 * time.Millisecond

	// RunBriefly checks locks for up to briefTimeout. If it has then found minBriefSuspects locks whose
	// owners must be challenged, it takes up to briefChallengeTimeout for that.
	briefTimeout          = time.Second
	minBriefSuspects      = 32
	briefChallengeTimeout = time.Minute
)

// A Sweeper sweeps the locks of a fabric. Only Session and Logger are required.
type Sweeper struct {
	Session *lease.Session
	Logger  *slog.Logger
	// Marker is a key that keeps other sweepers with the same Marker from sweeping for about a minute.
	// It is not written if there is nothing to check.
	Marker string
	// InUse reports whether this process uses the lock with a key. Such a lock is skipped.
	InUse func(key string) bool
	// OnHeld is called for each lock whose owners are alive.
	OnHeld func(lockrecord.Record)
}

// Run sweeps every minute until ctx ends. It also sweeps after a reconnect, because the server may
// have crashed.
func (s Sweeper) Run(ctx context.Context) {
	for delay := firstSweepDelay; ; delay = sweepInterval {
		select {
		case <-ctx.Done():
			return
		case <-time.After(delay):
		case <-s.Session.Bucket().ResyncRequested():
			pause.For(ctx, reconnectDelay+rand.N(reconnectDelay))
		}

		p := s.newPass()
		err := p.checkLocks(ctx, batchDelay)
		if err == nil {
			err = p.challengeSuspects(ctx)
		}
		if err == nil {
			err = p.sweepPages(ctx)
		}
		s.logFailure(ctx, err)
	}
}

// RunBriefly is one sweep by a process that is about to exit. It normally takes a few round trips, and
// at most a second. It waits for a lease only if that removes many locks, and calls onWait first.
func (s Sweeper) RunBriefly(ctx context.Context, onWait func(locks int)) {
	p := s.newPass()
	checkCtx, cancelCheck := context.WithTimeout(ctx, briefTimeout)
	defer cancelCheck()
	s.logFailure(checkCtx, p.checkLocks(checkCtx, 0))
	if len(p.suspects) < minBriefSuspects {
		return
	}

	onWait(len(p.suspects))
	ctx, cancel := context.WithTimeout(ctx, briefChallengeTimeout)
	defer cancel()
	s.logFailure(ctx, p.challengeSuspects(ctx))
}

func (s Sweeper) logFailure(ctx context.Context, err error) {
	if err != nil && ctx.Err() == nil && !errors.Is(err, errMarked) {
		s.Logger.Debug("cannot clean up the locks of ended processes: retrying later", "pid", s.Session.PID(), "err", err)
	}
}

var errMarked = errors.New("another process has swept recently")

// A pass is one sweep.
type pass struct {
	Sweeper
	bucket    *kv.Bucket
	markerRev uint64 // of the absent marker
	marked    bool
	owners    ownerStates
	suspects  []lockrecord.Record // those with an owner that seems to have ended, but is not known to have
}

func (s Sweeper) newPass() *pass {
	return &pass{Sweeper: s, bucket: s.Session.Bucket(), owners: newOwnerStates(s.Session)}
}

// checkLocks removes the entries of incarnations that are over, and collects the suspects.
func (p *pass) checkLocks(ctx context.Context, delay time.Duration) error {
	if err := p.readMarker(ctx); err != nil {
		return err
	}
	keys, err := p.bucket.Keys(ctx, bucketkey.AllLocks)
	if err != nil {
		return err
	}

	keys = slices.DeleteFunc(keys, func(key string) bool { return !lockrecord.IsKey(key) || p.InUse != nil && p.InUse(key) })
	for batch := range slices.Chunk(keys, batchSize) {
		if err := p.checkBatch(ctx, batch); err != nil {
			return err
		}
		pause.For(ctx, delay)
	}
	return nil
}

func (p *pass) checkBatch(ctx context.Context, keys []string) error {
	entries, err := p.bucket.GetAll(ctx, keys)
	var records []lockrecord.Record
	for _, e := range entries {
		if record, _ := lockrecord.Parse(e); len(record.Entries) > 0 { // doctor reports a foreign record
			records = append(records, record)
		}
	}
	if len(records) == 0 {
		return err
	}
	if err := p.writeMarker(ctx); err != nil {
		return err
	}
	if err := p.owners.read(ctx, records); err != nil {
		return err
	}

	for _, record := range records {
		has := func(f func(lockrecord.Entry) bool) bool { return slices.ContainsFunc(record.Entries, f) }
		monitored := has(p.owners.isLiveWaiter) // a waiter monitors the entries ahead of it
		switch {
		case !monitored && has(p.owners.isSuspect):
			p.suspects = append(p.suspects, record)
		case !monitored && has(p.owners.isOver):
			if err := p.removeEnded(ctx, record.Key); err != nil {
				return err
			}
		case p.OnHeld != nil:
			p.OnHeld(record)
		}
	}
	return nil
}

// challengeSuspects ends the owners that do not renew their leases, and removes their entries. All
// challenges have begun in checkLocks, so together they take one lease.
func (p *pass) challengeSuspects(ctx context.Context) error {
	for _, record := range p.suspects {
		for _, e := range record.Entries {
			if err := p.owners.challenge(ctx, e.Owner); err != nil {
				return err
			}
		}
		if err := p.removeEnded(ctx, record.Key); err != nil {
			return err
		}
	}
	return nil
}

// removeEnded removes the entries of incarnations that are over from one lock. If a waiter would remain,
// it leaves that to the waiter, which then needs no signal.
func (p *pass) removeEnded(ctx context.Context, key string) error {
	stored := p.bucket.Shared(key)
	defer stored.DeleteReplacedPages()
	e, err := stored.Get(ctx)
	if err != nil {
		return err
	}

	record, _ := lockrecord.Parse(e) // a foreign record has no entries
	before := len(record.Entries)
	record.Entries = slices.DeleteFunc(record.Entries, p.owners.isOver)
	if len(record.Entries) == before || len(record.Entries) > len(record.Holders()) {
		return nil
	}

	record.Queued = 0
	if len(record.Entries) == 0 {
		record.Name = ""
	}
	_, err = stored.Put(ctx, record.Write(e.Rev))
	if errors.Is(err, kv.ErrRefused) || errors.Is(err, kv.ErrBusy) { // the lock is in use again
		return nil
	}
	return err
}

// sweepPages removes the pages that crashed writers of locks have left. A fabric of guests has no
// coordinator that would do so.
func (p *pass) sweepPages(ctx context.Context) error {
	keys, err := p.bucket.Keys(ctx, bucketkey.AllLockPages)
	if err != nil || len(keys) == 0 {
		return err
	}
	if err := p.writeMarker(ctx); err != nil {
		return err
	}
	return p.bucket.Pages().Sweep(ctx)
}

// readMarker returns errMarked if the marker exists.
func (p *pass) readMarker(ctx context.Context) error {
	if p.Marker == "" {
		return nil
	}
	marker, err := p.bucket.Get(ctx, p.Marker)
	if marker.Value != nil {
		return errMarked
	}
	p.markerRev = marker.Rev
	return err
}

// writeMarker creates the marker once. It returns errMarked if another process has done so first.
func (p *pass) writeMarker(ctx context.Context) error {
	if p.Marker == "" || p.marked {
		return nil
	}
	p.marked = true
	value := fmt.Appendf(nil, `{"key":%q}`, p.Marker)
	_, err := p.bucket.Put(ctx, kv.Write{Key: p.Marker, Value: value, GuardRev: p.markerRev, TTL: markerTTL})
	if errors.Is(err, kv.ErrRefused) {
		return errMarked
	}
	return err
}
