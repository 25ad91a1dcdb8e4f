package election

import (
	"context"
	"errors"
	"fmt"

	"github.com/natsfabric/natsfabric/internal/kv"
	"github.com/natsfabric/natsfabric/internal/lease"
	"github.com/natsfabric/natsfabric/internal/token"
)

// MaxState bounds a value of [Term.Put], in bytes.
const MaxState = lease.MaxEntry

// Put stores a small value, such as a cursor or a checkpoint, under key for this leader and the
// next ones. The bucket stores it only if the term still has its claim. Once another process leads,
// or the claim was given back, the error wraps [ErrFenced], whatever this process believes. Values
// outlive the term. Puts of one term are made one after the other. A key follows the same rules as
// Config.Name.
//
// Put works until Resign is called. So it also works while the term is suspended, and after the
// term's context has ended: a leader that stops can store its last value, with a ctx that still
// lasts, such as one of [context.WithoutCancel].
//
// If ctx ends before the outcome is known, the error wraps [ErrUnknown]: the value may be stored
// or not. It never overwrites the value of a later Put, and a later Get tells what is stored. If the term is given up while
// a Put is under way, the error may wrap both [ErrFenced] and [ErrUnknown]: the term is over, and
// the value may have been stored as its last one.
func (t *Term) Put(ctx context.Context, key string, value []byte) error {
	if err := token.Check("key", key); err != nil {
		return err
	}
	if len(value) > MaxState {
		return fmt.Errorf("election %s: put %s: %w: %d bytes, at most %d", t.e.cfg.Name, key, ErrTooLarge, len(value), MaxState)
	}
	return t.stateError("put", key, t.grant.Put(ctx, lease.KeyEntry(t.e.cfg.Name, key), value))
}

// Get returns the value that the last Put under key stored, whether this leader or an earlier one
// called it, or nil if there was none. It never returns an older value. The first Get of a key in a
// term costs a write: from then on no earlier leader can change the key. The error wraps
// [ErrFenced] if a later leader has used the key, or if the claim was given back.
func (t *Term) Get(ctx context.Context, key string) ([]byte, error) {
	if err := token.Check("key", key); err != nil {
		return nil, err
	}
	value, err := t.grant.Get(ctx, lease.KeyEntry(t.e.cfg.Name, key))
	return value, t.stateError("get", key, err)
}

// stateError turns an error of the lease's ledger into the public one.
func (t *Term) stateError(op, key string, err error) error {
	if err == nil {
		return nil
	}
	switch foreign, ok := errors.AsType[*lease.ForeignError](err); {
	case ok:
		err = fmt.Errorf("%w: key %s", ErrForeign, foreign.Key)
	case errors.Is(err, lease.ErrFenced), errors.Is(err, lease.ErrReleased):
		unknown := errors.Is(err, kv.ErrUnknown)
		err = ErrFenced
		if unknown { // the write had been sent when the term ended
			err = fmt.Errorf("%w: %w", ErrFenced, ErrUnknown)
		}
	case errors.Is(err, kv.ErrUnknown):
		err = fmt.Errorf("%w: %w", ErrUnknown, err)
	}
	return fmt.Errorf("election %s: %s %s: %w", t.e.cfg.Name, op, key, err)
}
