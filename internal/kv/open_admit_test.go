package kv_test

import (
	"context"
	"errors"
	"testing"
	"time"

	"github.com/natsfabric/natsfabric/internal/kv"
	"github.com/natsfabric/natsfabric/internal/natstest"
)

// Otherwise a newcomer with a short lease would shut out every process with the default one.
func TestBucketOpenedByAnotherAdmitsTheDefaultLease(t *testing.T) {
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		nc, _ := connect(t, s)
		creator := newHandle(t, nc, func(c *kv.Config) { c.Alone = notAlone })
		if err := creator.Open(within(t, time.Second)); !errors.Is(err, context.DeadlineExceeded) {
			t.Fatalf("Open = %v, want to wait until its context ends", err)
		}
		nc.Close()

		newcomer, _, _ := opened(t, s, func(c *kv.Config) { c.Admit = longerLease })
		if got := newcomer.MaxLease(); got != longerLease {
			t.Errorf("MaxLease() = %v, want %v", got, longerLease)
		}
	})
}
