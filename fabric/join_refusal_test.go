package fabric_test

import (
	"context"
	"errors"
	"sync/atomic"
	"testing"
	"time"

	"github.com/natsfabric/natsfabric/fabric"
	"github.com/natsfabric/natsfabric/internal/kv"
	"github.com/natsfabric/natsfabric/internal/natstest"
)

// The deadline often ends a join in the middle of an attempt, which then has no cause of its own.
func TestJoinKeepsTheRefusalOfAnEarlierAttempt(t *testing.T) {
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		var writes atomic.Int32
		s.Intercept("$KV.fab_shop_production.c.p.a", func([]byte) []byte {
			if writes.Add(1) > 1 {
				return nil
			}
			return []byte(`{"error":{"code":400,"err_code":10002,"description":"resource limits exceeded for account"}}`)
		})

		_, err := fabric.Join(natstest.Within(t, time.Minute), fabric.Config{Cluster: "shop", PID: "a", NATS: s.Link().Options()})
		if !errors.Is(err, kv.ErrNoRoom) || !errors.Is(err, context.DeadlineExceeded) {
			t.Errorf("got %v, want an error that names the full account and the deadline", err)
		}
	})
}

// The error of a write that gets no answer does not match the deadline by itself.
func TestJoinNamesADeadlineDuringAWrite(t *testing.T) {
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		s.Intercept("$KV.fab_shop_production.c.p.a", func([]byte) []byte { return nil })

		cfg := fabric.Config{Cluster: "shop", PID: "a", NATS: s.Link().Options()}
		_, err := fabric.Join(natstest.Within(t, time.Minute), cfg)
		if !errors.Is(err, context.DeadlineExceeded) {
			t.Errorf("got %v, want an error that names the deadline", err)
		}
	})
}
