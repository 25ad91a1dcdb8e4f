package lease

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"sync/atomic"
	"time"
	"weak"

	"github.com/nats-io/nuid"

	"github.com/natsfabric/natsfabric/internal/base/pause"
	"github.com/natsfabric/natsfabric/internal/kv"
	"github.com/natsfabric/natsfabric/internal/protocol/bucketkey"
)

// A Claim is something that only one session at a time may hold, such as an election or the coordination of
// a roster. A session has one Claim for each key. A Claim has at most one active acquisition or grant;
// further acquisitions wait.
type Claim struct {
	s   *Session
	key string
	// sem is a semaphore. An acquisition takes it at its start, and frees it when the outcome is known. If
	// the outcome is a grant, sem stays taken until the claim has been released.
	sem chan struct{} // capacity 1: full means taken
	// refusedRev is the revision on which this acquisition's last refused write relied, or nil. sem guards it.
	refusedRev *uint64
	// released is closed when the newest release has finished and has freed sem.
	released atomic.Pointer[chan struct{}]

	acquisitions atomic.Int32 // running or waiting for sem
	seesVacancy  atomic.Bool  // the active acquisition has found no holder to wait for
	grant        atomic.Pointer[Grant]
	interrupted  atomic.Pointer[Grant] // see MarkInterrupted
}

// A Phase is the state of a claim, as its session sees it.
type Phase uint8

const (
	PhaseIdle      Phase = iota // the session does not want the claim
	PhaseWaiting                // another session holds the claim
	PhaseVacant                 // the session wants the claim, and knows no holder
	PhaseHeld                   // the session has a valid grant
	PhaseSuspended              // the session has a lasting grant that may become valid again
)

// Phase returns the phase of the claim at this moment, by the clock.
func (c *Claim) Phase() Phase {
	if g := c.grant.Load(); g != nil {
		switch {
		case g.Valid():
			return PhaseHeld
		case g.Suspended():
			return PhaseSuspended
		}
	}
	switch {
	case c.acquisitions.Load() == 0:
		return PhaseIdle
	case c.seesVacancy.Load():
		return PhaseVacant
	}
	return PhaseWaiting
}

// isLostGrant reports whether h is a grant that this session has lost. The stored record still names such a
// grant until it is released.
func (c *Claim) isLostGrant(h Holder) bool {
	g := c.grant.Load()
	return g != nil && g.Token == h.Token && g.record.Inc == h.Inc && errors.Is(context.Cause(g.ctx), ErrLost)
}

// countAcquisition counts one acquisition until leave is called.
func (c *Claim) countAcquisition() (leave func()) {
	c.acquisitions.Add(1)
	return func() { c.acquisitions.Add(-1) }
}

// Claim returns the session's claim on key.
//
// The session refers to its claims weakly, because a process may use an unlimited number of election names.
// A running acquisition or an unreleased grant keeps its claim alive.
func (s *Session) Claim(key string) *Claim {
	s.mu.Lock()
	defer s.mu.Unlock()
	if c := s.claims[key].Value(); c != nil {
		return c
	}
	if len(s.claims) >= s.pruneClaimsAt {
		maps.DeleteFunc(s.claims, func(_ string, c weak.Pointer[Claim]) bool { return c.Value() == nil })
		s.pruneClaimsAt = 2*len(s.claims) + 64
	}
	c := &Claim{s: s, key: key, sem: make(chan struct{}, 1)}
	s.claims[key] = weak.Make(c)
	return c
}

// A Policy says how to acquire a claim, and what its grant is like.
type Policy struct {
	// Grace is the time that the holder gets to stop: the grant's context is canceled that long before
	// another session can take the claim.
	Grace time.Duration
	// Lasting keeps the grant when the lease expires. The grant is then suspended until the lease is
	// renewed, and ends only when the incarnation is over.
	Lasting bool
	// NoWait makes the acquisition fail with [ErrTaken] if a session holds the claim, or if this session is
	// already acquiring it. It still waits in three cases: this session is releasing the claim, the claim
	// was handed to a process that has not taken it yet, or the claim of the holder's PID has expired.
	NoWait bool
	// WatchExit makes this process watch a holder that runs on the same machine, and end the holder's
	// incarnation as soon as the kernel reports its exit.
	WatchExit bool
	// Priority is written into the claim's record, for other candidates to read.
	Priority int
	// Job is written into the claim's record, too: see [Grant.Report]. It may be nil.
	Job *JobReport
	// Service says that the claim should always have a holder. Only a term that lasts for
	// [StableAfter] then clears a failure, and a crash before that is one.
	Service bool

	// Seen is called with each holder that the acquisition waits for. It may be nil.
	Seen func(Holder)
	// Delay returns how long this session waits before it takes a free claim, so that others come first. It
	// may be nil.
	Delay func() time.Duration
	// WatchesHolder reports whether this session watches the holder's session and ends it when its lease expires. If
	// not, it relies on other processes for that. WatchesHolder is called again when the returned channel is closed.
	// A nil WatchesHolder means true.
	WatchesHolder func() (bool, <-chan struct{})
	// Depose lets the acquisition take a roster's claim from a holder whose incarnation is not over. It is
	// called with each holder that the acquisition waits for, and returns nil when there is evidence that
	// the holder has crashed. The evidence may be wrong. If Depose is nil, only the end of the incarnation
	// counts.
	Depose func(ctx context.Context, h Holder) error
}

// AcquireFree is AcquireBy without waiting for a holder. If there is one, the error is [ErrTaken].
func (c *Claim) AcquireFree(ctx context.Context, grace time.Duration) (*Grant, error) {
	return c.AcquireBy(ctx, Policy{Grace: grace, NoWait: true})
}

// OwnOnly reports whether the session writes only its own records.
func (s *Session) OwnOnly() bool { return s.cfg.OwnOnly }

// Guest reports whether the process is a guest, which appears in no view.
func (s *Session) Guest() bool { return s.cfg.Guest }

// AcquireBy waits until this session holds the claim. The grant's context is canceled p.Grace
// before another session can take the claim. The error is the cause of ctx, the reason why the
// session is not held, [ErrNotCandidate], a [*ForeignError] or a [*kv.PermissionError]. If
// AcquireBy fails while the outcome of a write is unknown, the session resolves that write in the
// background, and releases the claim if the write was stored.
func (c *Claim) AcquireBy(ctx context.Context, p Policy) (*Grant, error) {
	if c.s.cfg.OwnOnly {
		return nil, ErrNotCandidate
	}
	if err := p.check(c.key); err != nil {
		return nil, err
	}
	// A job or a single try may run on any one of several equal processes, so it tells none apart.
	name, isElection := bucketkey.ElectionOf(c.key)
	if isElection && !p.NoWait && p.Job == nil {
		c.s.ReportWork("election", name)
	}
	defer c.countAcquisition()()
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	defer context.AfterFunc(c.s.leaving, func() { cancel(context.Cause(c.s.leaving)) })()
	if err := c.acquireSem(ctx, p); err != nil {
		return nil, err
	}
	passedOn := false // a grant or a goroutine frees sem
	defer func() {
		if !passedOn { // also after a panic, because the policy may call the program's schedule
			<-c.sem
		}
	}()

	c.refusedRev = nil

	// Unlike pause.Retry, this also repeats without an error, and hands a write with an unknown
	// outcome to a goroutine.
	for n := 0; ; n++ {
		hold, err := c.s.Held(ctx)
		if err != nil {
			return nil, err
		}
		var g *Grant
		if hold.Valid(p.Grace) {
			g, err = c.tryAcquire(ctx, hold, p)
		} else { // less than the grace is left of the lease, so renew it first
			c.s.RenewNow()
			err = pause.Backoff(ctx, 0)
		}
		if g != nil {
			passedOn = true
			return g, nil
		}
		if d, ok := errors.AsType[*unknownOutcomeError](err); ok {
			passedOn = true
			c.resolveInBackground(d) // frees sem when it is done
			return nil, context.Cause(ctx)
		}
		_, foreign := errors.AsType[*ForeignError](err)
		if !foreign && err != nil && !errors.Is(err, ErrTaken) && !errors.Is(err, kv.ErrPermission) {
			c.s.cfg.Logger.Debug("cannot claim yet", "key", c.key, "err", err)
			err = pause.Backoff(ctx, n)
		}
		if err == nil {
			err = context.Cause(ctx)
		}
		if err != nil {
			return nil, err
		}
	}
}

// acquireSem waits until no other acquisition or grant of this session uses the claim. With
// Policy.NoWait it waits only for a release that is being written, and otherwise returns
// [ErrTaken].
func (c *Claim) acquireSem(ctx context.Context, p Policy) error {
	if !p.NoWait {
		select {
		case c.sem <- struct{}{}:
			return nil
		case <-ctx.Done():
			return context.Cause(ctx)
		}
	}
	if released := c.released.Load(); released != nil {
		select {
		case <-*released:
		case <-ctx.Done():
			return context.Cause(ctx)
		}
	}
	select {
	case c.sem <- struct{}{}:
		return nil
	default:
		return cmp.Or(context.Cause(c.s.leaving), ErrTaken)
	}
}

// An unknownOutcomeError reports that record may or may not have been stored over the revision rev.
type unknownOutcomeError struct {
	rev    uint64
	record ClaimRecord // exactly as it was sent, because Resettle recognizes it by its content
}

func (e *unknownOutcomeError) Error() string { return "claim of " + e.record.Key + ": outcome unknown" }

// tryAcquire waits until nobody else holds the claim, and makes one attempt to take it. It returns neither
// a grant nor an error if another session was faster, or if ctx or this session's lease has ended
// meanwhile.
func (c *Claim) tryAcquire(ctx context.Context, hold *Hold, p Policy) (*Grant, error) {
	w := &candidate{c: c, policy: p}
	rev, last, err := w.awaitVacancy(ctx, hold)
	if err != nil {
		return nil, err
	}
	if ctx.Err() != nil || !hold.Valid(p.Grace) {
		return nil, nil // the acquisition or the hold ended while we waited, so there can be no grant
	}
	r := ClaimRecord{
		Key: c.key, State: stateHeld, PID: c.s.cfg.PID, Inc: hold.Incarnation,
		Term: last.Term + 1, Since: time.Now().UTC(), Priority: p.Priority, Job: p.Job, Service: p.Service, Nonce: nuid.Next(),
		Deposed: w.deposed.PID, DeposedInc: w.deposed.Inc,
	}
	if !last.Held() {
		r.LastJob = last.Job
	}
	r.inheritFailure(last)
	token, err := c.s.b.Settle(ctx, c.key, rev, encode(r), 0)
	switch {
	case errors.Is(err, kv.ErrReplaced):
		// The hold also belongs to the lost bucket. The session must take its PID again before it takes
		// claims, and that waits until the new bucket is open.
		hold.end(fmt.Errorf("%w: %w", ErrLost, err))
		c.s.RenewNow()
		return nil, nil
	case errors.Is(err, kv.ErrRefused):
		// Normally another session was faster, and the next read shows its record. A second refusal for the same
		// revision means that the reads are stale. The error makes the caller back off.
		if c.refusedRev != nil && *c.refusedRev == rev {
			return nil, fmt.Errorf("the read of revision %d was stale: %w", rev, err)
		}
		c.refusedRev = &rev
		return nil, nil
	case errors.Is(err, kv.ErrUnknown):
		return nil, &unknownOutcomeError{rev, r}
	case err != nil:
		return nil, err
	}
	g := newGrant(c, hold, p, token, r)
	if ctx.Err() == nil && g.Valid() {
		c.grant.Store(g)
		return g, nil
	}
	g.cancel(ErrReleased)
	g.writer.close()
	if err := c.releaseUnused(ctx, token, r); ctx.Err() == nil {
		return nil, err
	}
	return nil, &unknownOutcomeError{rev, r} // ctx has ended, so the claim is released in the background
}

// resolveInBackground finds out the outcome of a write whose acquisition has been canceled. If the write
// was stored, it releases the claim, because nobody else could take the claim while this session lives. It
// then frees sem. Leave waits for it as for any release.
func (c *Claim) resolveInBackground(d *unknownOutcomeError) {
	exit, done := c.s.Enter(), make(chan struct{})
	c.released.Store(&done)
	c.s.spawn(func() {
		defer exit()
		defer close(done)
		defer func() { <-c.sem }()
		ctx, cancel := c.s.releaseContext()
		defer cancel()
		token, err := c.s.b.Resettle(ctx, c.key, d.rev, encode(d.record), 0)
		if err == nil {
			err = c.releaseUnused(ctx, token, d.record)
		}
		if err != nil && !errors.Is(err, kv.ErrRefused) {
			c.s.cfg.Logger.Debug("cannot resolve a write of a claim: the claim stays taken until the lease expires", "key", c.key, "err", err)
		}
	})
}

// releaseUnused releases a claim that was taken with the record r, and under which no work has run.
func (c *Claim) releaseUnused(ctx context.Context, rev uint64, r ClaimRecord) error {
	r.keepEarlierFailure()
	return c.release(ctx, rev, r, "", false)
}

// release writes that the claim is free. rev is the revision of the claim's newest record. If to is not
// empty, that process may take the claim first. deleted sets [ClaimRecord].Deleted.
func (c *Claim) release(ctx context.Context, rev uint64, r ClaimRecord, to string, deleted bool) error {
	r.State = stateReleased
	r.To = to
	r.Nonce = nuid.Next()
	r.Since = time.Now().UTC()
	r.Deleted = deleted
	if to != "" {
		r.State = stateHandover
	}
	if err := c.s.writeRelease(kv.WithClass(ctx, kv.ClassRelease), c.key, rev, encode(r), 0); err != nil {
		return fmt.Errorf("release %s: %w", c.key, err)
	}
	return nil
}
