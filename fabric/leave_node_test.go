package fabric_test

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"testing"
	"time"

	"github.com/natsfabric/natsfabric/fabric"
	"github.com/natsfabric/natsfabric/internal/natstest"
)

// TestLeaveWithoutADeadline: the coordinator leaves over a cut link within a few leases,
// although its context never ends.
func TestLeaveWithoutADeadline(t *testing.T) {
	for name, away := range map[string]time.Duration{"at once": 0, "lease lapsed": 2 * ttl} {
		natstest.RunBubble(t, name, func(t *testing.T, s *natstest.Server) {
			a, link := joinLink(t, s, "a")
			time.Sleep(time.Second)
			link.Cut()
			time.Sleep(away)
			left := natstest.Go(func() error { return a.Leave(context.Background()) })
			select {
			case err := <-left:
				if err == nil {
					t.Error("Leave over a cut link succeeded")
				}
			case <-time.After(3 * ttl):
				t.Error("Leave has not returned after three leases")
				link.Heal()
				<-left
			}
		})
	}
}

// If nothing is wrong, a node that joins and leaves logs no warning.
func TestLeaveWarnsOfNothing(t *testing.T) {
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		join(t, s, "a")
		time.Sleep(time.Minute)
		var said bytes.Buffer
		for i := range 100 {
			n := join(t, s, fmt.Sprint("b", i), func(cfg *fabric.Config) {
				cfg.Logger = slog.New(slog.NewTextHandler(&said, &slog.HandlerOptions{Level: slog.LevelWarn}))
			})
			time.Sleep(time.Duration(i) * 20 * time.Millisecond)
			leave(t, n)
		}
		if said.Len() > 0 {
			t.Errorf("members that left said\n%s", said.String())
		}
	})
}

// TestDrainWithALongLease: when its context has ended, Drain does not wait for a server that is
// away, however long the lease is.
func TestDrainWithALongLease(t *testing.T) {
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		a, link := joinLink(t, s, "a", leaseOf(fabric.MaxLease))
		link.Cut()
		ctx, began := within(t, time.Second), time.Now()
		if err := a.Drain(ctx); !errors.Is(err, context.DeadlineExceeded) {
			t.Errorf("Drain = %v, want the cause of ctx's end", err)
		}
		if took := time.Since(began); took > 4*time.Second {
			t.Errorf("Drain took %v, of which ctx left it one second", took)
		}
	})
}
