package balance

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/natsfabric/natsfabric/internal/base/pause"
	"github.com/natsfabric/natsfabric/internal/coordination/lease"
	"github.com/natsfabric/natsfabric/internal/kv"
)

// A recordWriter stores a member's record by compare-and-set on the record's own revision. Once a
// write has succeeded, the server therefore refuses all earlier ones that are still in flight. Such
// a late write could otherwise bring back a member that has left, whose share nobody would work on.
// A coordinator could ignore such a record, but its successor would read it again.
//
// It is not safe for concurrent use.
type recordWriter struct {
	session *lease.Session
	key     string

	inc uint64 // the incarnation that has last read or written the record; 0 at first
	rev uint64 // the revision that it got
}

// errIncarnationOver wraps kv.ErrRefused, like the refusal of a write that a PID's claim guards.
var errIncarnationOver = fmt.Errorf("the incarnation is over: %w", kv.ErrRefused)

// store writes value for the incarnation inc, and retries until ctx ends. If the error wraps
// kv.ErrRefused, that incarnation is over.
func (w *recordWriter) store(ctx context.Context, inc uint64, value []byte, ttl time.Duration) error {
	temporary := func(err error) bool { return !errors.Is(err, errIncarnationOver) && !errors.Is(err, kv.ErrReplaced) }
	mustRead := w.inc != inc
	mayBeStored := false
	err := pause.Retry(ctx, temporary, func() error {
		if st, _ := w.session.State(); st.Hold != nil && st.Hold.Incarnation != inc {
			return errIncarnationOver
		}

		if mustRead {
			e, err := w.read(ctx, inc)
			if err != nil {
				return err
			}
			storedByThisCall := mayBeStored && e.Rev > w.rev && bytes.Equal(e.Value, value)
			w.inc, w.rev = inc, e.Rev
			if storedByThisCall {
				return nil
			}
		}

		rev, err := w.session.Bucket().Put(ctx, kv.Write{Key: w.key, Value: value, GuardRev: w.rev, TTL: ttl})
		if err == nil {
			w.rev = rev
		}
		mustRead = errors.Is(err, kv.ErrRefused)
		mayBeStored = mayBeStored || errors.Is(err, kv.ErrUnknown)
		return err
	})
	if ctx.Err() != nil && errors.Is(err, kv.ErrRefused) && temporary(err) {
		return context.Cause(ctx) // a conflict does not show that the incarnation is over
	}
	return err
}

// read returns the stored record, provided that the incarnation inc may replace it.
func (w *recordWriter) read(ctx context.Context, inc uint64) (kv.Entry, error) {
	bucket := w.session.Bucket()
	e, err := bucket.Get(ctx, w.key)
	if err != nil {
		return e, err
	}
	if w.inc == inc && e.Rev < w.rev && bucket.LostSince(ctx, w.rev) {
		return e, errIncarnationOver
	}

	err = w.session.CheckNoSuccessor(ctx, e.Value)
	if errors.Is(err, lease.ErrSucceeded) {
		return e, errIncarnationOver
	}
	return e, err
}
