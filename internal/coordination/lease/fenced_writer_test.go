package lease_test

import (
	"context"
	"errors"
	"testing"
	"time"

	"github.com/natsfabric/natsfabric/internal/coordination/lease"
	"github.com/natsfabric/natsfabric/internal/natstest"
)

// The holder gets no change notifications, so only the refusal tells it that its claim is gone.
func TestFencedPutEndsTheGrant(t *testing.T) {
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		a := startWithoutFeed(t, s, "a")
		defer a.Leave(t.Context())
		g := acquire(t, a, "c.e.x", 0)
		natstest.Check(t, g.Put(t.Context(), "e.x.cursor", nil))
		time.Sleep(time.Second)
		natstest.Remove(t, s.Connect(), "$KV.fab_test_production.c.e.x")

		if err := g.Put(t.Context(), "e.x.cursor", nil); !errors.Is(err, lease.ErrFenced) {
			t.Fatalf("Put = %v, want ErrFenced", err)
		}
		if cause := context.Cause(g.Context()); !errors.Is(cause, lease.ErrLost) {
			t.Errorf("the grant's cause is %v, want ErrLost", cause)
		}
	})
}
