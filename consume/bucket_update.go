package consume

import (
	"context"
	"errors"
	"slices"
	"time"

	"github.com/natsfabric/natsfabric/internal/kv"
	"github.com/natsfabric/natsfabric/internal/pause"
)

// updateRecord is a compare-and-set loop: it replaces a record of the bucket by the result of f, and
// retries if another write intervenes. A nil value stands for no record. If f returns the old value,
// nothing is written, unless the TTL has to be renewed.
func updateRecord(ctx context.Context, b *kv.Bucket, key string, ttl time.Duration, f func(old []byte) ([]byte, error)) error {
	for n := 0; ; n++ {
		e, err := b.Get(ctx, key)
		if err != nil {
			return err
		}
		if e.Foreign {
			e.Value = nil
		}
		value, err := f(e.Value)
		if err != nil || slices.Equal(value, e.Value) && (ttl == 0 || value == nil) {
			return err
		}
		_, err = b.Put(ctx, kv.Write{Key: key, Value: value, Absent: value == nil, GuardRev: e.Rev, TTL: ttl})
		if !errors.Is(err, kv.ErrRefused) && !errors.Is(err, kv.ErrBusy) && !errors.Is(err, kv.ErrUnknown) || pause.Backoff(ctx, n) != nil {
			return err
		}
	}
}
