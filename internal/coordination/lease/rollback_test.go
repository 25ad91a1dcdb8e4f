package lease_test

import (
	"context"
	"errors"
	"testing"
	"time"

	"github.com/natsfabric/natsfabric/internal/coordination/lease"
	"github.com/natsfabric/natsfabric/internal/kv"
	"github.com/natsfabric/natsfabric/internal/natstest"
	"github.com/natsfabric/natsfabric/internal/protocol/bucketkey"
)

// A backup from before a term is restored, and the session rejoins. The server refuses what relies
// on a record of that term, and will never show a newer one. No call may wait for that.
func TestWritesEndAfterARollback(t *testing.T) {
	key := bucketkey.ElectionValue("x", "n")
	for name, tt := range map[string]struct {
		call func(ctx context.Context, b *kv.Bucket, g *lease.Grant) error
		want error
	}{
		"Resettle": {func(ctx context.Context, b *kv.Bucket, g *lease.Grant) error {
			_, err := b.Resettle(ctx, "c.e.x", g.Token, []byte("{}"), 0)
			return err
		}, kv.ErrReplaced},
		"Put": {func(ctx context.Context, _ *kv.Bucket, g *lease.Grant) error {
			return g.Put(ctx, key, []byte("2"))
		}, lease.ErrFenced},
		"Get": {func(ctx context.Context, _ *kv.Bucket, g *lease.Grant) error {
			_, err := g.Get(ctx, key)
			return err
		}, lease.ErrFenced},
		"Release": {func(ctx context.Context, _ *kv.Bucket, g *lease.Grant) error {
			return g.Release(ctx)
		}, nil},
	} {
		t.Run(name, func(t *testing.T) {
			scripted(t, func(t *testing.T, w *simWorld) {
				s := w.join(t, "a", simLongest)
				defer s.Leave(t.Context())
				time.Sleep(10 * time.Second)
				g := acquire(t, s, "c.e.x", 0)
				natstest.Check(t, g.Put(t.Context(), key, []byte("1")))
				w.s.rollBack(5 * time.Second)
				time.Sleep(4 * simLongest)

				// The first write is lost, so that its outcome is unknown.
				w.s.setScript(func(m message) bool {
					lost := m.subject == simKV+"c.e.x" || m.subject == simKV+key
					if lost {
						w.s.script = nil
					}
					return lost
				})
				if err := tt.call(within(t, simLongest), s.Bucket(), g); !errors.Is(err, tt.want) {
					t.Errorf("got %v, want %v", err, tt.want)
				}
				release(t, g)
				release(t, acquire(t, s, "c.e.x", 0))
			})
		})
	}
}

// The record that a write is to replace expires while the outcome of that write is unknown.
func TestStartWhileTheLastClaimExpires(t *testing.T) {
	scripted(t, func(t *testing.T, w *simWorld) {
		natstest.Check(t, w.join(t, "a", simLongest).Leave(t.Context()))
		w.s.setScript(func(m message) bool {
			lost := m.subject == simKV+bucketkey.PIDClaim("a")
			if lost {
				delete(w.s.bucket.keys, bucketkey.PIDClaim("a"))
				w.s.script = nil
			}
			return lost
		})
		s := startIn(t, w.open(t, "a", simLongest), config(t, "a"))
		natstest.Check(t, s.Leave(t.Context()))
	})
}
