package balance

import (
	"errors"
	"slices"
	"sync/atomic"
	"testing"
	"time"

	"github.com/natsfabric/natsfabric/fabric"
	"github.com/natsfabric/natsfabric/internal/natstest"
	"github.com/natsfabric/natsfabric/internal/protocol/bucketkey"
)

func TestDelete(t *testing.T) {
	for _, end := range []string{"leaves", "crashes"} {
		natstest.RunBubble(t, "the last member "+end, func(t *testing.T, s *natstest.Server) {
			ctx, admin := within(t, time.Hour), nodeOn(t, s.Link(), "admin")
			if err := Delete(ctx, admin, "g"); !errors.Is(err, ErrNoGroup) {
				t.Errorf("before the group exists: %v, want ErrNoGroup", err)
			}
			cfg := Config{Mode: StrictIndex}
			a, b := joinGroup(t, s, "a", cfg), joinGroup(t, s, "b", cfg)
			natstest.Check(t, Evict(ctx, admin, "g", "b", nil))
			a.awaitShare(t, time.Minute, 0, 1, 1)
			natstest.Check(t, a.Put(ctx, 0, "cart", []byte("apple")))
			token := natstest.Must(a.Token(0))(t)
			err := Delete(ctx, admin, "g")
			if inUse, ok := errors.AsType[*InUseError](err); !ok || !errors.Is(err, ErrInUse) || !slices.Equal(inUse.Members, []fabric.PID{"a", "b"}) {
				t.Errorf("with members: %v, want an InUseError that names a and b", err)
			}

			leaveGroup(t, b)
			if end == "leaves" {
				leaveGroup(t, a)
			} else {
				a.link.Cut()
				time.Sleep(2 * ttl)
			}
			observer := nodeOn(t, s.Link(), "observer", passive)
			natstest.Check(t, CheckDelete(ctx, observer, "g"))
			if err := Delete(ctx, observer, "g"); !errors.Is(err, fabric.ErrPassive) {
				t.Errorf("with a passive node: %v, want ErrPassive", err)
			}
			natstest.Check(t, Delete(ctx, admin, "g"))
			if err := CheckDelete(ctx, observer, "g"); !errors.Is(err, ErrNoGroup) {
				t.Errorf("afterwards: %v, want ErrNoGroup", err)
			}

			b = joinGroupOn(t, b.node, b.link, cfg)
			b.awaitShare(t, time.Minute, 0, 1, 1) // its eviction is gone
			if next, err := b.Token(0); next <= token {
				t.Errorf("in the new group the token is %d, %v, want more than %d", next, err, token)
			}
			if value, err := b.Get(ctx, "cart"); value != nil || err != nil {
				t.Errorf("the new group has the value %q, %v", value, err)
			}
		})
	}
}

// Replicas refuse a write with this error while they store that of another Delete.
func TestDeleteWhileAnEvictionIsBeingDeleted(t *testing.T) {
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		ctx, admin := within(t, time.Minute), nodeOn(t, s.Link(), "admin")
		a := joinGroup(t, s, "a", Config{})
		natstest.Check(t, Evict(ctx, admin, "g", "a", nil))
		leaveGroup(t, a)

		var refused atomic.Bool
		s.Intercept("$KV.*."+bucketkey.Eviction("g", "a"), func([]byte) []byte {
			refused.Store(true)
			return []byte(`{"error":{"code":400,"err_code":10164}}`)
		})
		natstest.Check(t, Delete(ctx, admin, "g"))
		if !refused.Load() {
			t.Error("no write was refused")
		}
	})
}
