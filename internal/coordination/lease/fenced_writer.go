package lease

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"time"
	"unicode/utf8"

	"github.com/nats-io/nuid"

	"github.com/natsfabric/natsfabric/internal/base/pause"
	"github.com/natsfabric/natsfabric/internal/kv"
)

// MaxEntry is the largest value that [Grant.Put] accepts, in bytes.
const MaxEntry = 64 << 10

// An EntryRecord is a value that the holder of a claim stores in the bucket.
type EntryRecord struct {
	Key   string `json:"key"`
	PID   string `json:"pid"`
	Token uint64 `json:"token"` // of the last grant that wrote the record
	// Text holds the value if it is valid UTF-8, and Data otherwise. If there is no value, both are nil.
	Text  *string `json:"text,omitempty"`
	Data  []byte  `json:"data,omitempty"`
	Nonce string  `json:"nonce"`
}

func (r *EntryRecord) set(value []byte) {
	if utf8.Valid(value) {
		r.Text = new(string(value))
	} else {
		r.Data = value
	}
}

// value returns the value, or nil if there is none.
func (r EntryRecord) value() []byte {
	if r.Text != nil {
		return []byte(*r.Text)
	}
	return r.Data
}

// Entry reads the value that the holders of a claim store under key, or nil if there is none. The read may
// be stale, so base no irreversible decision on it.
func (s *Session) Entry(ctx context.Context, key string) ([]byte, error) {
	e, err := s.b.Get(ctx, key)
	if errors.Is(err, kv.ErrNoBucket) {
		return nil, nil
	}
	if err != nil {
		return nil, err
	}
	return ValueOf(e)
}

// ValueOf returns the value in e, which holds an [EntryRecord], or nil if there is none.
func ValueOf(e kv.Entry) ([]byte, error) {
	r, err := parseEntry(e)
	return r.value(), err
}

// parseEntry parses e. If there is no record, it returns the zero EntryRecord.
func parseEntry(e kv.Entry) (r EntryRecord, err error) {
	if e.Value == nil {
		return r, nil
	}
	err = parse(e, &r)
	if err == nil && (r.Key != e.Key || r.Token == 0) {
		err = &ForeignError{Key: e.Key}
	}
	return r, err
}

// A fencedWriter serializes the writes that one grant makes to other keys than its claim. Only one write is
// in flight at a time, because a replicated stream accepts only one at a time under the same guard.
//
// Every write is a compare-and-set on the revision of the claim's record, so the server refuses it once
// another session has taken the claim. That guard does not order our own writes: a write with an unknown
// outcome may be stored after a later one. So after such a write the grant rewrites the claim's record.
// This changes the claim's revision, and the server refuses everything that is still in flight under the
// old one.
type fencedWriter struct {
	sem   chan struct{}   // capacity 1: full while a write is in flight
	ctx   context.Context // ends when the release of the claim begins, or with the session
	close context.CancelFunc

	// Only the goroutine that holds sem may use the fields below.
	rev            uint64 // of the claim's record
	outcomeUnknown bool   // the server may still store an earlier write under rev
	pendingRewrite *ClaimRecord
	written        map[string]uint64 // by key: the revision of this grant's last acknowledged write

	rewrittenAt   time.Time     // when fenceUnknownWrites last completed a rewrite
	timedOutAfter time.Duration // of the last write without a reply: see TimeNeededAfterRewrite

	storedPriorities []int // WaitingPriorities of the record at rev
}

func (w *fencedWriter) init(ctx context.Context, rev uint64) {
	w.sem = make(chan struct{}, 1)
	w.rev = rev
	w.written = map[string]uint64{}
	w.ctx, w.close = context.WithCancel(ctx)
}

// acquire takes sem until drop is called. The returned context is canceled with ctx, and when the writer is
// closed.
func (w *fencedWriter) acquire(ctx context.Context) (_ context.Context, drop func(), err error) {
	if w.ctx.Err() != nil {
		return nil, nil, ErrReleased
	}
	select {
	case w.sem <- struct{}{}:
	case <-w.ctx.Done():
		return nil, nil, ErrReleased
	case <-ctx.Done():
		return nil, nil, context.Cause(ctx)
	}
	ctx, cancel := context.WithCancelCause(ctx)
	stop := context.AfterFunc(w.ctx, func() { cancel(ErrReleased) })
	return ctx, func() { stop(); cancel(nil); <-w.sem }, nil
}

// Put stores value under key if this grant still has the claim. key must come from [bucketkey.ElectionValue]. The error
// wraps [ErrFenced] if another session has taken the claim, and [ErrReleased] if the claim is being
// released.
//
// If the error wraps [kv.ErrUnknown], the server may have stored value or may still store it. Once a later
// Put or Get of any grant has succeeded, the server can no longer store it.
func (g *Grant) Put(ctx context.Context, key string, value []byte) error {
	r := EntryRecord{Key: key, PID: g.record.PID, Token: g.Token, Nonce: nuid.Next()}
	r.set(value)
	return g.write(ctx, key, encode(r))
}

// write is Put for a whole record. If data is nil, write replaces the record by a delete marker.
func (g *Grant) write(ctx context.Context, key string, data []byte) error {
	began := time.Now()
	ctx, drop, err := g.writer.acquire(ctx)
	if err != nil {
		return err
	}
	defer drop()
	maybeApplied := false
	for n := 0; ; n++ {
		if err = g.fenceUnknownWrites(ctx); err == nil {
			delayed := g.writer.rewrittenAt.After(began)
			needed := TimeNeededAfterRewrite(time.Since(began), g.writer.timedOutAfter)
			if deadline, ok := ctx.Deadline(); ok && delayed && needed > 0 && time.Until(deadline) < needed {
				return fmt.Errorf("too little time is left after rewriting the claim: %w", context.DeadlineExceeded)
			}
			var rev uint64
			rev, err = g.c.s.b.Put(ctx, kv.Write{Key: key, Value: data, Absent: data == nil, GuardKey: g.c.key, GuardRev: g.writer.rev})
			switch {
			case err == nil:
				g.writer.written[key] = rev
				return nil
			case errors.Is(err, kv.ErrUnknown):
				maybeApplied, g.writer.outcomeUnknown = true, true
				g.writer.timedOutAfter = 0 // so a retry within this call is never withheld
				if delayed && errors.Is(ctx.Err(), context.DeadlineExceeded) {
					g.writer.timedOutAfter = time.Since(began)
				}
				delete(g.writer.written, key) // the server may have a newer revision
			case errors.Is(err, kv.ErrRefused) && g.isFenced(ctx):
				maybeApplied = maybeApplied || errors.Is(err, kv.ErrReplaced) // a void write may be stored
				err = g.endAsFenced(err)
			case errors.Is(err, kv.ErrNotSent): // the backoff reports why ctx has ended
			case !errors.Is(err, kv.ErrRefused) && !errors.Is(err, kv.ErrBusy) && !maybeApplied:
				return err
			}
		}
		if errors.Is(err, ErrFenced) && maybeApplied {
			return fmt.Errorf("%w: %w", err, kv.ErrUnknown) // the outcome of an earlier attempt is unknown
		}
		if errors.Is(err, ErrFenced) {
			return err
		}
		if waitErr := pause.Backoff(ctx, n); waitErr != nil {
			if maybeApplied {
				return fmt.Errorf("%w: %w", kv.ErrUnknown, waitErr)
			}
			return retryError(waitErr, err)
		}
	}
}

// TimeNeededAfterRewrite returns how much time a write must have left to be sent, after a rewrite
// of its guard has delayed it by delay. A write that times out leaves a rewrite to the next, so
// without this check, calls whose deadline allows one write would all fail after one stall.
//
// timedOutAfter is how long the previous delayed write had until it reached its deadline, or 0 if
// it did not. Only such a timeout shows that the delay is the cost of a write, and not a stall.
func TimeNeededAfterRewrite(delay, timedOutAfter time.Duration) time.Duration {
	// The delay is roughly the time of one write. But concurrent writers wait for the same rewrite
	// and then for each other, so the last needs that time once for each. 8 is a chosen margin for
	// about as many writers. A higher factor would withhold more writes that had enough time.
	const factor = 8
	return min(factor*delay, timedOutAfter)
}

// retryError returns the error of a call that gives up between two attempts. waitErr is why the backoff was
// interrupted, and err is why the last attempt failed. The result does not wrap [kv.ErrUnknown]: that would
// tell the caller that its own write may have been stored, but it concerns an internal write.
func retryError(waitErr, err error) error {
	if errors.Is(err, kv.ErrUnknown) {
		return fmt.Errorf("%w: %v", waitErr, err)
	}
	return errors.Join(waitErr, err)
}

// Get returns the newest value under key, or nil if there is none. It is safe from stale reads: on the
// first read of a key, Get writes the value back by compare-and-set, which the server refuses if there is a
// newer record. If a later grant has written the key, the error wraps [ErrFenced].
func (g *Grant) Get(ctx context.Context, key string) ([]byte, error) {
	ctx, drop, err := g.writer.acquire(ctx)
	if err != nil {
		return nil, err
	}
	defer drop()
	for n := 0; ; n++ {
		value, err := g.read(ctx, key)
		if err == nil {
			return value, nil
		}
		_, foreign := errors.AsType[*ForeignError](err)
		if foreign || errors.Is(err, ErrFenced) {
			return nil, err
		}
		if waitErr := pause.Backoff(ctx, n); waitErr != nil {
			return nil, retryError(waitErr, err)
		}
	}
}

func (g *Grant) read(ctx context.Context, key string) ([]byte, error) {
	if err := g.fenceUnknownWrites(ctx); err != nil {
		return nil, err
	}
	e, err := g.c.s.b.Get(ctx, key)
	if err != nil {
		return nil, err
	}
	r, err := parseEntry(e)
	if err != nil {
		return nil, err
	}
	if r.Token > g.Token {
		newer := fmt.Errorf("%s has token %d", key, r.Token)
		if g.isFenced(ctx) {
			return nil, g.endAsFenced(newer)
		}
		// The value may be damaged. The grant continues, because the next one would fail alike.
		return nil, fmt.Errorf("%w: %w", ErrFenced, newer)
	}
	if known, ok := g.writer.written[key]; ok {
		if e.Rev < known && g.c.s.b.LostSince(ctx, g.Token) {
			return nil, g.endAsFenced(kv.ErrReplaced)
		}
		if e.Rev < known {
			return nil, fmt.Errorf("stale read of %s", key)
		}
		return r.value(), nil
	}
	r.Key = key
	r.PID = g.record.PID
	r.Token = g.Token
	r.Nonce = nuid.Next()
	rev, err := g.c.s.b.Settle(ctx, key, e.Rev, encode(r), 0)
	if err != nil {
		return nil, err
	}
	g.writer.written[key] = rev
	return r.value(), nil
}

// fenceUnknownWrites returns nil once the server can no longer store an earlier write of this grant whose
// outcome is unknown.
func (g *Grant) fenceUnknownWrites(ctx context.Context) error {
	if !g.writer.outcomeUnknown {
		return nil
	}
	if err := g.rewriteClaim(ctx); err != nil {
		return err
	}
	g.writer.rewrittenAt = time.Now()
	return nil
}

// rewriteClaim stores the claim's record under a new revision. The caller holds the writer's sem.
func (g *Grant) rewriteClaim(ctx context.Context) error {
	w := &g.writer
	w.outcomeUnknown = true // if this call fails, the next write continues it

	var rev uint64
	var err error
	if w.pendingRewrite == nil {
		r := g.currentRecord()
		r.Token, r.Nonce = g.Token, nuid.Next()
		w.pendingRewrite = &r
		rev, err = g.c.s.b.Settle(ctx, g.c.key, w.rev, encode(r), 0)
	} else {
		rev, err = g.resumeRewrite(ctx)
	}
	switch {
	case err == nil:
		w.storedPriorities = w.pendingRewrite.WaitingPriorities
		w.rev = rev
		w.outcomeUnknown = false
		w.pendingRewrite = nil
		return nil
	case errors.Is(err, kv.ErrRefused) && g.isFenced(ctx):
		return g.endAsFenced(err)
	}
	return err
}

// resumeRewrite completes a rewrite of the claim that got no reply. It reads first, because finding
// that rewrite stored takes Resettle two round trips, which a short deadline would never allow.
func (g *Grant) resumeRewrite(ctx context.Context) (rev uint64, err error) {
	value := encode(*g.writer.pendingRewrite)
	if e, err := g.c.s.b.Get(ctx, g.c.key); err == nil && bytes.Equal(e.Value, value) {
		return e.Rev, nil
	}
	return g.c.s.b.Resettle(ctx, g.c.key, g.writer.rev, value, 0)
}

// isFenced reads whether the claim has a newer record than ours. It confirms a refusal, because a deposed
// server may refuse a write that the new stream leader accepts. Such a server shows no newer record.
// Neither does a bucket that was lost or rolled back, which also ends the grant.
func (g *Grant) isFenced(ctx context.Context) bool {
	e, err := g.c.s.b.Get(ctx, g.c.key)
	if err == nil && e.Rev <= g.writer.rev {
		return g.c.s.b.LostSince(ctx, g.Token)
	}
	if err == nil && g.writer.pendingRewrite != nil { // the newer record may be our own
		r, parseErr := ParseClaim(e)
		return e.Rev > g.writer.rev && (parseErr != nil || r.Nonce != g.writer.pendingRewrite.Nonce)
	}
	return err == nil && e.Rev > g.writer.rev
}

// endAsFenced ends the grant, and returns the error for the read or write that has found proof of
// the loss. The session and the watch of the claim may notice the loss only later.
func (g *Grant) endAsFenced(proof error) error {
	g.cancel(fmt.Errorf("%w: %s is no longer held: %v", ErrLost, g.c.key, proof))
	return fmt.Errorf("%w: %w", ErrFenced, proof)
}

// Released reports whether the release of the grant has begun.
func (g *Grant) Released() bool { return g.writer.ctx.Err() != nil }

// releaseClaim closes the writer, waits for the write in flight, and releases the claim.
func (g *Grant) releaseClaim(to string, deleted bool) error {
	w := &g.writer
	ctx, cancel := g.c.s.releaseContext()
	defer cancel()
	w.close()
	w.sem <- struct{}{}
	defer func() { <-w.sem }()
	if w.pendingRewrite != nil {
		rev, err := g.c.s.b.Resettle(ctx, g.c.key, w.rev, encode(*w.pendingRewrite), 0)
		if errors.Is(err, kv.ErrRefused) {
			return nil // another session already has the claim
		}
		if err != nil {
			return fmt.Errorf("release %s: %w", g.c.key, err)
		}
		w.rev, w.pendingRewrite = rev, nil
	}
	r := g.finalRecord()
	if report := g.report.Load(); report != nil {
		r.Job = report
	}
	return g.c.release(ctx, w.rev, r, to, deleted)
}
