package fabric_test

import (
	"errors"
	"testing"
	"time"

	"github.com/natsfabric/natsfabric/fabric"
	"github.com/natsfabric/natsfabric/internal/natstest"
)

func leaseOf(d time.Duration) func(*fabric.Config) {
	return func(c *fabric.Config) { c.Lease = d }
}

// joinWith joins with a lease, or says why not.
func joinWith(t *testing.T, s *natstest.Server, pid fabric.PID, d time.Duration) error {
	t.Helper()
	n, err := fabric.Join(within(t, time.Minute), fabric.Config{Cluster: "c", PID: pid, NATS: s.Link().Options(), Lease: d})
	if err == nil {
		leave(t, n)
	}
	return err
}

// A first member with a short lease keeps nobody out who has the usual one.
func TestShortLeaseFirst(t *testing.T) {
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		join(t, s, "a", leaseOf(fabric.MinLease))
		natstest.Check(t, joinWith(t, s, "b", fabric.DefaultLease))
	})
}

// Longer leases are admitted while members run, who stay what they are.
func TestLengthen(t *testing.T) {
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		const longer = 15 * time.Second
		a := join(t, s, "a")
		before := a.Incarnation()
		var config *fabric.ConfigError
		if err := joinWith(t, s, "b", longer); !errors.As(err, &config) || config.Field != "Lease" {
			t.Errorf("before: %v, want that the lease is too long", err)
		}
		cfg := fabric.Config{Cluster: "c", NATS: s.Link().Options()}
		natstest.Check(t, fabric.Lengthen(within(t, time.Minute), cfg, longer, false))
		if err := joinWith(t, s, "b", longer); err != nil {
			t.Errorf("afterwards: %v", err)
		}
		time.Sleep(time.Minute)
		if a.Context().Err() != nil || a.Incarnation() != before {
			t.Errorf("the member that was there: %v, incarnation %d, was %d", a.Context().Err(), a.Incarnation(), before)
		}
	})
}

// TestLengthenDry: with dry, nothing is changed, not even if there is no such fabric.
func TestLengthenDry(t *testing.T) {
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		js := natstest.JetStream(t, s.Connect())
		cfg := fabric.Config{Cluster: "c", NATS: s.Link().Options()}
		natstest.Check(t, fabric.Lengthen(within(t, time.Minute), cfg, time.Minute, true))
		for name := range js.StreamNames(t.Context()).Name() {
			t.Errorf("there is a stream %s", name)
		}
	})
}
