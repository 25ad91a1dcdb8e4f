//go:build unix

package tests

import (
	"context"
	"fmt"
	"os"
	"os/exec"
	"slices"
	"sync/atomic"
	"testing"
	"time"

	"github.com/natsfabric/natsfabric/balance"
	"github.com/natsfabric/natsfabric/fabric"
	"github.com/natsfabric/natsfabric/internal/natstest"
	"github.com/natsfabric/natsfabric/internal/natstest/nodetest"
)

// A member of this build has one slow call during a rebalance and a shutdown. It shares its group
// with examples/shards of the last release that ignores partial releases. The first member to join
// is the coordinator.
func TestSlowCallAcrossReleases(t *testing.T) {
	natstest.Slow(t)
	old := releases[slices.IndexFunc(releases, func(r *release) bool { return r.version == "0.7.0" })]
	program := old.program(t, "shards", "build", "./examples/shards")
	cfg := balance.Config{Group: "shards", Partitions: 16, Mode: balance.StrictIndex, Restart: true}

	for _, order := range [][]fabric.PID{{"old", "slow", "new"}, {"new", "slow", "old"}} {
		t.Run(fmt.Sprint(order[0], " coordinator"), func(t *testing.T) {
			url := natstest.Start(t).URL()
			inShop := func(c *fabric.Config) { c.Cluster = "shop" }
			slowCtx, stopSlow := context.WithCancel(t.Context())
			defer stopSlow()
			slowCall, endSlowCall := context.WithCancel(t.Context())
			defer endSlowCall()

			var calls atomic.Int32                    // of the member slow
			var slowTask atomic.Pointer[balance.Task] // the first of them to be canceled
			start := map[fabric.PID]func(){
				"old": func() {
					cmd := exec.Command(program, "old")
					cmd.Env = append(os.Environ(), "NATS_URL="+url)
					spawn(t, "old", cmd, func([]byte) {})
				},
				"new": func() {
					go balance.Run(t.Context(), nodetest.Join(t, url, "new", inShop), cfg, func(context.Context, *balance.Task) error { return nil })
				},
				"slow": func() {
					go balance.Run(slowCtx, nodetest.Join(t, url, "slow", inShop), cfg, func(ctx context.Context, task *balance.Task) error {
						calls.Add(1)
						<-ctx.Done()
						if slowTask.CompareAndSwap(nil, task) {
							<-slowCall.Done()
						}
						return nil
					})
				},
			}

			observer := natstest.Must(balance.Observe(t.Context(), nodetest.Join(t, url, "observer", inShop), balance.Config{Group: cfg.Group}))(t)
			awaitOthers := func(when string, want int) {
				t.Helper()
				natstest.Eventually(t, fmt.Sprint(want, " partitions at the other members ", when), func() bool {
					return len(partitionsAt(observer.Partitions(), "old", "new")) == want
				})
			}
			start[order[0]]()
			awaitOthers("at the start", 16)
			start["slow"]()
			natstest.Eventually(t, "an even division", func() bool { return calls.Load() == 8 })

			start[order[2]]()
			natstest.Eventually(t, "the slow call", func() bool { return slowTask.Load() != nil })
			if order[0] == "new" {
				natstest.Eventually(t, "a partial release", func() bool { return len(partitionsAt(observer.Partitions(), "old", "new")) > 8 })
				stopSlow()
				awaitOthers("during the shutdown", 15)
			} else {
				time.Sleep(time.Second) // for each kind of partial release, which must have no effect
				stopSlow()
				time.Sleep(time.Second)
				awaitOthers("during the shutdown", 8)
			}
			if task := slowTask.Load(); partitionsAt(observer.Partitions(), "old", "new")[task.Index()] {
				t.Errorf("%v has moved while its call runs", task)
			}

			endSlowCall()
			awaitOthers("in the end", 16)
		})
	}
}

// partitionsAt returns the partitions that the given members own.
func partitionsAt(parts *balance.Partitions, owners ...fabric.PID) map[int]bool {
	found := map[int]bool{}
	for i := range parts.Count() {
		if slices.Contains(owners, parts.OwnerOf(i)) {
			found[i] = true
		}
	}
	return found
}
