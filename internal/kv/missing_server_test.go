package kv_test

import (
	"errors"
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/nats-io/nats.go"

	"github.com/natsfabric/natsfabric/internal/base/pause"
	"github.com/natsfabric/natsfabric/internal/kv"
	"github.com/natsfabric/natsfabric/internal/natstest"
)

func TestMoveSaysThatAServerMayBeMissing(t *testing.T) {
	natstest.Gate(t)
	const staging, bucket = "fab_f_production_move", "KV_fab_f_production"
	for _, tt := range []struct {
		stream, reason         string
		wantAdvice, wantToWait bool
	}{
		{stream: staging, reason: ", miscellaneous issue", wantAdvice: true},
		{stream: staging, reason: "", wantAdvice: true},
		{stream: staging, reason: ", peer offline", wantAdvice: true, wantToWait: true},
		{stream: staging, reason: ", insufficient storage"},
		{stream: staging, reason: ", tags not matched ['ssd']"},
		{stream: bucket, reason: ", miscellaneous issue", wantAdvice: true, wantToWait: true},
	} {
		natstest.RunBubble(t, tt.stream+tt.reason, func(t *testing.T, s *natstest.Server) {
			f := newMovedFabric(t, s.Connect(), "f", 1)
			refusal := `{"error":{"code":400,"err_code":10005,"description":"no suitable peers for placement` + tt.reason + `"}}`
			s.RelayAPI(func(m *nats.Msg) (taken bool) {
				if !strings.HasSuffix(m.Subject, "STREAM.CREATE."+tt.stream) {
					return false
				}
				m.Respond([]byte(refusal))
				return true
			})

			ctx := within(t, 2*ttl)
			_, err := f.handle(t, s.Connect(), viaRelay).RaiseRevision(ctx, f.minRev, false)
			if got := strings.Contains(fmt.Sprint(err), "start or replace it"); got != tt.wantAdvice {
				t.Errorf("RaiseRevision = %v; want the advice to start a server: %v", err, tt.wantAdvice)
			}
			if _, blamesLimit := errors.AsType[*kv.RefusedError](err); blamesLimit == tt.wantAdvice {
				t.Errorf("RaiseRevision = %v; want a RefusedError: %v", err, !tt.wantAdvice)
			}
			if got := ctx.Err() != nil; got != tt.wantToWait {
				t.Errorf("RaiseRevision retried until its deadline: %v, want %v", got, tt.wantToWait)
			}

			natstest.Must(f.handle(t, f.nc).RaiseRevision(within(t, moveTimeout), f.minRev, false))(t)
			f.checkMoved(t)
		})
	}
}

// A restore restarts all servers. Here one of them returns only after the tokens were raised.
func TestMoveAfterOnlyTwoServersHaveReturned(t *testing.T) {
	natstest.Slow(t)
	t.Parallel()
	c := natstest.StartCluster(t, 3)
	f := newMovedFabric(t, c.Connect(), "f", 3)
	c.WaitReady()
	for i := range 3 {
		c.Stop(i)
	}
	c.Start(0)
	c.Start(1)
	c.LeaderOf(f.settings.Name)
	f.nc = c.Connect()
	f.js = natstest.JetStream(t, f.nc)

	_, err := f.handle(t, f.nc).RaiseRevision(within(t, moveTimeout), f.minRev, false)
	if text := fmt.Sprint(err); !strings.Contains(text, "fabric edit --replicas 2") || strings.Contains(text, "space") {
		t.Fatalf("RaiseRevision = %v, want it to advise two replicas, and not more space", err)
	}

	setReplicas := func(n int) {
		ctx := within(t, 2*time.Minute)
		natstest.Check(t, pause.Retry(ctx, pause.AnyError, func() error {
			_, err := f.handle(t, f.nc).Repair(ctx, n, false)
			return err
		}))
	}
	setReplicas(2)
	natstest.Must(f.handle(t, f.nc).RaiseRevision(within(t, moveTimeout), f.minRev, false))(t)

	c.Start(2)
	c.WaitReady()
	setReplicas(3)
	f.checkMoved(t)
	c.CheckReplicas()
}
