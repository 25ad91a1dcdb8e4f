package kv_test

import (
	"context"
	"errors"
	"os"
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

// The bucket is lost and recreated while the process is cut off, so none of its reads sees that.
func TestWaitForAClosedBucketContinuesWithItsSuccessor(t *testing.T) {
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		nc, _ := connect(t, s)
		creator := newHandle(t, nc, func(c *kv.Config) { c.Alone = notAlone })
		if err := creator.Open(within(t, time.Second)); !errors.Is(err, context.DeadlineExceeded) {
			t.Fatalf("Open = %v, want to wait until its context ends", err)
		}
		link := s.Link()
		member := newHandle(t, s.Connect(link.Options()...), func(c *kv.Config) {
			c.NoCreate = true
			c.NoOpen = true
		})
		ctx := within(t, time.Minute)
		done := natstest.Go(func() error { return member.Open(ctx) })
		time.Sleep(time.Second)

		link.Sever()
		s.Stop()
		natstest.Check(t, os.RemoveAll(s.StoreDir()))
		s.Start()
		opened(t, s)
		link.Heal()

		if err := <-done; err != nil {
			t.Errorf("Open = %v, want nil", err)
		}
	})
}
