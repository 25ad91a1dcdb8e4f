package progress_test

import (
	"context"
	"errors"
	"testing"
	"testing/synctest"
	"time"

	"github.com/nats-io/nats.go/jetstream"

	"github.com/natsfabric/natsfabric/internal/base/pause"
	"github.com/natsfabric/natsfabric/internal/base/progress"
)

// The work observes a replica every 3 s for 5 min, with a timeout of 10 s.
func TestOnlyAStallTimesOut(t *testing.T) {
	for _, tt := range []struct {
		name         string
		lag          func(poll uint64) uint64
		offline      bool
		stalledAfter time.Duration // 0 if the work must succeed
	}{
		{"catches up", func(poll uint64) uint64 { return 100 - poll }, false, 0},
		{"starts again", func(poll uint64) uint64 { return 100 - poll%60 }, false, 0},
		{"stops halfway", func(poll uint64) uint64 { return 100 - min(poll, 50) }, false, 160 * time.Second},
		{"falls behind", func(poll uint64) uint64 { return poll }, false, 10 * time.Second},
		{"another is offline", func(poll uint64) uint64 { return poll % 2 }, true, 10 * time.Second},
	} {
		synctest.Test(t, func(t *testing.T) {
			began := time.Now()
			err := progress.Run(t.Context(), 10*time.Second, func(ctx context.Context) error {
				var catchUp progress.CatchUp
				for poll := range uint64(100) {
					catchUp.Observe(ctx, &jetstream.ClusterInfo{Replicas: []*jetstream.PeerInfo{{Lag: tt.lag(poll)}, {Offline: tt.offline}}})
					if pause.For(ctx, 3*time.Second) != nil {
						return ctx.Err() // without the cause, as nats.go does
					}
				}
				return nil
			})

			var got time.Duration
			if err != nil {
				got = time.Since(began)
			}
			timedOut := errors.Is(err, progress.ErrStalled) && errors.Is(err, context.DeadlineExceeded)
			if got != tt.stalledAfter || timedOut != (got > 0) {
				t.Errorf("%s: %v after %v, want a stall after %v", tt.name, err, got, tt.stalledAfter)
			}
		})
	}
}
