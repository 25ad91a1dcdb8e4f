package kv_test

import (
	"context"
	"errors"
	"testing"
	"time"

	"github.com/natsfabric/natsfabric/internal/kv"
	"github.com/natsfabric/natsfabric/internal/natstest"
)

func TestUpdate(t *testing.T) {
	const key = "d.g.value"
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		b, _, _ := opened(t, s)
		intervene := func() { put(t, b, key, "other", get(t, b, key).Rev) }

		natstest.Check(t, b.Update(t.Context(), key, 0, func(old []byte) ([]byte, error) {
			if old == nil {
				intervene()
			}
			return append(old, "+ours"...), nil
		}))
		stored := get(t, b, key)
		if got, want := string(stored.Value), "other+ours"; got != want {
			t.Errorf("after a conflict, the value is %q, want %q", got, want)
		}

		keep := func(old []byte) ([]byte, error) { return old, nil }
		for _, ttl := range []time.Duration{0, time.Hour} {
			natstest.Check(t, b.Update(t.Context(), key, ttl, keep))
			if written := get(t, b, key).Rev != stored.Rev; written != (ttl > 0) {
				t.Errorf("the same value with the TTL %v is written: %v, want only with a TTL", ttl, written)
			}
		}

		err := b.Update(within(t, time.Second), key, 0, func([]byte) ([]byte, error) {
			intervene()
			return nil, nil
		})
		if !errors.Is(err, context.DeadlineExceeded) || !errors.Is(err, kv.ErrRefused) {
			t.Errorf("with endless conflicts: %v, want the context's error and ErrRefused", err)
		}

		natstest.Check(t, b.Update(t.Context(), key, 0, func([]byte) ([]byte, error) { return nil, nil }))
		if got := get(t, b, key).Value; got != nil {
			t.Errorf("after a change to nil, the value is %q, want none", got)
		}
	})
}
