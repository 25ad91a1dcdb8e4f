package kv_test

import (
	"errors"
	"testing"
	"time"

	"github.com/natsfabric/natsfabric/internal/kv"
	"github.com/natsfabric/natsfabric/internal/natstest"
)

func TestSettleEndsWithTheBucket(t *testing.T) {
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		b, nc, _ := opened(t, s)
		rev := put(t, b, "k", "1", 0)
		deleteBucket(t, nc)
		if _, err := b.Settle(within(t, time.Minute), "k", rev, []byte("2"), 0); !errors.Is(err, kv.ErrReplaced) || !errors.Is(err, kv.ErrRefused) {
			t.Errorf("Settle in a bucket that is lost = %v, want ErrReplaced and ErrRefused", err)
		}
	})
}

// A server that does not answer one question does not make everybody wait for another lease.
func TestFailedReadDoesNotProlongTheWait(t *testing.T) {
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		nc, _ := connect(t, s)
		b := handle(t, nc, func(c *kv.Config) { c.Alone = notAlone })
		time.AfterFunc(ttl-time.Second, func() {
			stop := s.Intercept("$JS.API.STREAM.MSG.GET."+stream, func([]byte) []byte { return nil })
			time.Sleep(500 * time.Millisecond)
			stop()
		})
		if took := open(t, b); took < ttl || took > ttl+time.Second {
			t.Errorf("open after %v, want %v", took, ttl)
		}
	})
}
