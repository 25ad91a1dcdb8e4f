package kv

import (
	"context"
	"errors"
	"slices"
	"time"

	"github.com/natsfabric/natsfabric/internal/base/pause"
)

// IsRetryable reports whether a compare-and-set that has failed with err should be repeated after a
// new read. That includes [ErrUnknown], so the change must be idempotent.
func IsRetryable(err error) bool {
	return errors.Is(err, ErrRefused) || errors.Is(err, ErrBusy) || errors.Is(err, ErrUnknown)
}

// Update replaces a record by the result of change, with a compare-and-set. It starts again after
// each error for which [IsRetryable] holds, until ctx ends. A write without a reply may have been
// stored, so change may be given its own result, and must be idempotent.
//
// A nil value stands for no record, and a foreign record counts as none. If change returns the old
// value, nothing is written, unless the TTL has to be renewed.
func (b *Bucket) Update(ctx context.Context, key string, ttl time.Duration, change func(old []byte) ([]byte, error)) error {
	return pause.Retry(ctx, IsRetryable, func() error {
		e, err := b.Get(ctx, key)
		if err != nil {
			return err
		}
		if e.Foreign {
			e.Value = nil
		}

		value, err := change(e.Value)
		if err != nil {
			return err
		}
		renewsTTL := ttl != 0 && value != nil
		if slices.Equal(value, e.Value) && !renewsTTL {
			return nil
		}

		_, err = b.Put(ctx, Write{Key: key, Value: value, Absent: value == nil, GuardRev: e.Rev, TTL: ttl})
		return err
	})
}
