package lease_test

import (
	"context"
	"errors"
	"testing"
	"time"

	"github.com/natsfabric/natsfabric/internal/coordination/lease"
	"github.com/natsfabric/natsfabric/internal/natstest"
)

// One of the requests of Start gets no reply. A job's long lease must not lengthen the wait.
func TestStartEndsWithItsContext(t *testing.T) {
	natstest.Medium(t)
	for name, subject := range map[string]string{
		"read":    "$JS.API.STREAM.MSG.GET.KV_fab_test_production",
		"claim":   "$KV.fab_test_production.c.p.a",
		"session": "$KV.fab_test_production.s.a",
	} {
		natstest.RunBubble(t, name, func(t *testing.T, s *natstest.Server) {
			b, cfg := opened(t, s.Connect()), config(t, "a")
			cfg.Guest = true
			cfg.Lease = 2 * time.Minute
			defer s.Intercept(subject, func([]byte) []byte { return nil })()

			began := time.Now()
			if _, err := lease.Start(within(t, time.Second), b, cfg); !errors.Is(err, context.DeadlineExceeded) {
				t.Errorf("Start = %v, want the cause of its context", err)
			}
			if took := time.Since(began); took > 2*time.Second {
				t.Errorf("Start took %v, want 1s, and at most another to release the PID", took)
			}
		})
	}
}
