package kv_test

import (
	"context"
	"errors"
	"sync/atomic"
	"testing"
	"time"

	"github.com/natsfabric/natsfabric/internal/kv"
	"github.com/natsfabric/natsfabric/internal/natstest"
)

const readSubjects = "$JS.API.STREAM.MSG.GET.>"

func TestDroppedReadIsRetried(t *testing.T) {
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		b, _, _ := opened(t, s)
		put(t, b, "k", "v", 0)
		time.AfterFunc(kv.HandoverTimeout, s.Intercept(readSubjects, func([]byte) []byte { return nil }))

		if got := string(get(t, b, "k").Value); got != "v" {
			t.Errorf("Get = %q, want %q", got, "v")
		}
	})
}

func TestReadsOfASilentServerAreRetriedOnce(t *testing.T) {
	natstest.Medium(t)
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		b, _, _ := opened(t, s)
		var requests atomic.Int32
		s.Intercept(readSubjects, func([]byte) []byte {
			requests.Add(1)
			return nil
		})

		// The second read has a longer timeout, which shows that the outage is no brief one.
		for i, want := range []int32{2, 1} {
			if _, err := b.Get(t.Context(), "k"); !errors.Is(err, context.DeadlineExceeded) {
				t.Errorf("read %d = %v, want a timeout", i, err)
			}
			if got := requests.Swap(0); got != want {
				t.Errorf("read %d sent %d requests, want %d", i, got, want)
			}
		}
	})
}
