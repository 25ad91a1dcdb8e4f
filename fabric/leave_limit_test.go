package fabric_test

import (
	"context"
	"errors"
	"log/slog"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/natsfabric/natsfabric/fabric"
	"github.com/natsfabric/natsfabric/internal/natstest"
	"github.com/natsfabric/natsfabric/lock"
)

// Leave and Drain warn exactly if their own limit cuts a unit of work short.
func TestLeaveWarnsIfItsLimitStopsWork(t *testing.T) {
	natstest.Medium(t)
	for name, tc := range map[string]struct {
		leave        func(*fabric.Node, context.Context) error
		canceled     bool
		expired      bool // the deadline has passed before the call
		unit         time.Duration
		wantErr      error
		wantWarnings int64
	}{
		"Leave after its deadline": {(*fabric.Node).Leave, false, true, 10 * time.Second, context.DeadlineExceeded, 1},
		"Leave after a signal":     {(*fabric.Node).Leave, true, false, 10 * time.Second, nil, 0},
		"Drain after a signal":     {(*fabric.Node).Drain, true, false, 10 * time.Second, context.DeadlineExceeded, 1},
		"short unit":               {(*fabric.Node).Leave, false, true, 100 * time.Millisecond, nil, 0},
		"context without end":      {(*fabric.Node).Leave, false, false, 10 * time.Second, nil, 0},
	} {
		natstest.RunBubble(t, name, func(t *testing.T, s *natstest.Server) {
			var warnings atomic.Int64
			node := join(t, s, "a", func(cfg *fabric.Config) {
				cfg.Logger = natstest.OnLog(func(r slog.Record) {
					if r.Level == slog.LevelWarn && strings.Contains(r.Message, "a later deadline") {
						warnings.Add(1)
					}
				})
			})
			locks := natstest.Must(lock.New(node, lock.Config{}))(t)
			began := make(chan struct{})
			done := natstest.Go(func() error {
				return locks.Do(t.Context(), "x", func(ctx context.Context, _ *lock.Lock) error {
					close(began)
					select {
					case <-time.After(tc.unit):
					case <-fabric.Held(ctx).Done():
					}
					return nil
				})
			})
			<-began

			ctx, cancel := context.WithCancel(t.Context())
			defer cancel()
			if tc.canceled {
				cancel()
			}
			if tc.expired {
				ctx = within(t, 0)
			}
			if err := tc.leave(node, ctx); !errors.Is(err, tc.wantErr) {
				t.Errorf("got %v, want %v", err, tc.wantErr)
			}
			<-done
			if got := warnings.Load(); got != tc.wantWarnings {
				t.Errorf("got %d warnings, want %d", got, tc.wantWarnings)
			}
		})
	}
}
