package contract

import (
	"context"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/natsfabric/natsfabric/balance"
	"github.com/natsfabric/natsfabric/fabric"
	"github.com/natsfabric/natsfabric/internal/base/pause"
	"github.com/natsfabric/natsfabric/internal/natstest"
)

// callbackStops are the callbacks in which a program can stop the work of a share.
var callbackStops = map[string]func(cfg *balance.Config, stop func()){
	"OnChange": func(cfg *balance.Config, stop func()) {
		cfg.OnChange = func(s balance.Share) {
			if s.First < 0 {
				stop()
			}
		}
	},
	"OnRevoke": func(cfg *balance.Config, stop func()) {
		cfg.OnRevoke = func(context.Context, []int) { stop() }
	},
}

// stoppedByCallback makes the call of row under a context of the program's own, which a callback of
// a group in mode cancels before it waits for the call.
func stoppedByCallback(row stopRow, mode balance.Mode, setCallback func(*balance.Config, func())) stopRow {
	run := row.run
	row.run = func(ctx context.Context, node *fabric.Node, f workFunc) error {
		own, cancel := context.WithCancel(context.WithoutCancel(ctx))
		defer cancel()
		var call sync.WaitGroup
		call.Go(func() { _ = run(own, node, f) })

		cfg := balance.Config{Group: "shards", Mode: mode}
		setCallback(&cfg, func() {
			cancel()
			call.Wait()
		})
		g, err := balance.Join(ctx, node, cfg)
		if err != nil {
			return err
		}
		select {
		case <-ctx.Done():
		case <-g.Context().Done():
		}
		return g.Leave(context.WithoutCancel(ctx))
	}
	return row
}

func longFinishTimeout(cfg *fabric.Config) { cfg.FinishTimeout = time.Hour }

func TestEndingLeaseStopsWhatACallbackWaitsFor(t *testing.T) {
	natstest.Medium(t)
	rows := []stopRow{
		{name: "Serve", run: runService, send: sendAnycast},
		{name: "HandleTopic", run: runTopic, send: sendToTopic},
		{name: "Handle", run: runInbox, send: sendRequest},
	}
	underHeld := func(ctx context.Context) error { return pause.For(fabric.Held(ctx), time.Minute) }

	for _, row := range rows {
		for callback, setCallback := range callbackStops {
			for phase, leaveFirst := range map[string]bool{"while it runs": false, "while it finishes": true} {
				natstest.RunBubble(t, row.name+"/"+callback+"/"+phase, func(t *testing.T, s *natstest.Server) {
					c := newStopCell(t.Context(), t, s, stoppedByCallback(row, balance.StrictIndex, setCallback), underHeld, longFinishTimeout)
					close(c.proceed)

					if leaveFirst {
						c.cancel()
						time.Sleep(time.Second)
					}
					c.link.Cut()
					cfg := balance.Config{Group: "shards", Mode: balance.StrictIndex, OnChange: func(balance.Share) {}}
					successor := natstest.Must(balance.Join(t.Context(), c.client, cfg))(t)
					for share := range successor.Shares(t.Context()) {
						if share.Has(0) {
							break
						}
					}

					if len(c.ended) == 0 {
						t.Error("the successor has the index, and the handler of its predecessor is still running")
					}
				})
			}
		}
	}
}

// A planned move has time, and a group that allows overlaps has no reason to hurry.
func TestCallbackLetsABacklogFinish(t *testing.T) {
	for name, tt := range map[string]struct {
		mode balance.Mode
		stop func(*stopCell)
	}{
		"a planned move":          {balance.StrictIndex, func(c *stopCell) { c.cancel() }},
		"a lost lease in Overlap": {balance.Overlap, func(c *stopCell) { c.link.Cut() }},
	} {
		natstest.RunBubble(t, name, func(t *testing.T, s *natstest.Server) {
			var finished atomic.Bool
			row := stoppedByCallback(stopRow{run: runTopic, send: sendToTopic}, tt.mode, callbackStops["OnChange"])
			c := newStopCell(t.Context(), t, s, row, func(ctx context.Context) error {
				finished.Store(pause.For(ctx, 2*callbackLease) == nil)
				return nil
			}, longFinishTimeout)
			close(c.proceed)

			tt.stop(c)
			<-c.ended
			c.link.Heal()

			if !finished.Load() {
				t.Error("the handler was interrupted, want it to finish")
			}
		})
	}
}

// The handler gives up with nil when the lease is about to expire, and the connection returns in
// time for its reply.
func TestEndingLeaseFailsARequestToAKey(t *testing.T) {
	for name, run := range map[string]func(context.Context, *fabric.Node, workFunc) error{"Join": runKeysUnderJoin, "Run": runKeysUnderRun} {
		natstest.RunBubble(t, name, func(t *testing.T, s *natstest.Server) {
			c := newStopCell(t.Context(), t, s, stopRow{run: run, send: sendToKey}, func(ctx context.Context) error {
				<-fabric.Held(ctx).Done()
				return nil
			})
			close(c.proceed)

			c.link.Cut()
			natstest.AwaitWithin(t, callbackLease, "the handler's return", c.ended)
			c.link.Heal()

			if !c.senderHasError() {
				t.Error("the request has succeeded, although its handler has given up")
			}
		})
	}
}
