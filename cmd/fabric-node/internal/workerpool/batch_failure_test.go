package workerpool

import (
	"context"
	"fmt"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/natsfabric/natsfabric/balance"
	"github.com/natsfabric/natsfabric/cmd/fabric-node/internal/exit"
	"github.com/natsfabric/natsfabric/fabric"
	"github.com/natsfabric/natsfabric/internal/base/pause"
	"github.com/natsfabric/natsfabric/internal/natstest"
)

// runHostsUnderNever starts one host with one worker after each of the delays, and returns their
// exit codes.
func runHostsUnderNever(t *testing.T, s *natstest.Server, mode balance.Mode, delays []time.Duration, work func(ctx context.Context, index, total int) int) []int {
	codes := make([]int, len(delays))
	var running sync.WaitGroup
	for i, delay := range delays {
		host := &batchHost{
			pid: fabric.PID(fmt.Sprint("host-", i)), cfg: balance.Config{Group: "g", Workers: 1, Mode: mode},
			flags: &Flags{onChange: ChangeRestart, restartPolicy: policyNever}, work: work, lastRuns: map[int]workerRun{},
		}
		running.Go(func() {
			time.Sleep(delay)
			codes[i] = exit.Code(host.run(t, fabric.Config{NATS: s.Link().Options()}))
		})
	}
	running.Wait()
	return codes
}

// The worker of index 0 fails after 10 s. That of index 2 needs much longer than failedHostTimeout.
func TestFailedItemStartsNoFinishedHostAgain(t *testing.T) {
	natstest.Medium(t)
	for name, firstSuccess := range map[string]time.Duration{
		"a host has finished before":  5 * time.Second,
		"a host finishes a bit later": 12 * time.Second,
	} {
		natstest.RunBubble(t, name, func(t *testing.T, s *natstest.Server) {
			var runs atomic.Int64
			codes := runHostsUnderNever(t, s, balance.StrictEpoch, make([]time.Duration, 3), func(ctx context.Context, index, _ int) int {
				if pause.For(ctx, []time.Duration{10 * time.Second, firstSuccess, 20 * time.Second}[index]) != nil {
					return exit.OK
				}
				runs.Add(1)
				return []int{7, exit.OK, exit.OK}[index]
			})

			if got := runs.Load(); got != 3 {
				t.Errorf("%d workers have run to their end, want 3", got)
			}
			if want := []int{7, 7, 7}; !slices.Equal(codes, want) {
				t.Errorf("the hosts have exited with %v, want %v", codes, want)
			}
		})
	}
}

func TestCrashedDaemonIsReplaced(t *testing.T) { natstest.Bubble(t, checkCrashedDaemonIsReplaced) }

// A daemon that somebody stops may exit with 0, and its host then announces a success.
func TestCrashedDaemonIsReplacedAfterASuccessfulHostHasLeft(t *testing.T) {
	natstest.Medium(t)
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		var stoppedHost sync.WaitGroup
		defer stoppedHost.Wait()
		stoppedHost.Go(func() {
			time.Sleep(2 * time.Second)
			node, err := fabric.Join(t.Context(), fabric.Config{
				Cluster: "c", PID: "stopped", NATS: s.Link().Options(), Meta: map[string]string{"done.g": "2 of 3"},
			})
			if err != nil {
				t.Errorf("the stopped host cannot join the fabric: %v", err)
				return
			}
			time.Sleep(time.Second)
			node.Leave(t.Context())
		})

		checkCrashedDaemonIsReplaced(t, s)
	})
}

// checkCrashedDaemonIsReplaced runs two daemons, of which one crashes after 5 s.
func checkCrashedDaemonIsReplaced(t *testing.T, s *natstest.Server) {
	var crashed time.Time
	var takeover time.Duration
	runHostsUnderNever(t, s, balance.StrictEpoch, make([]time.Duration, 2), func(ctx context.Context, index, total int) int {
		switch {
		case total == 2 && index == 0:
			time.Sleep(5 * time.Second)
			crashed = time.Now()
			return 7
		case total == 1 && !crashed.IsZero():
			takeover = time.Since(crashed)
		default:
			<-ctx.Done()
		}
		return exit.OK
	})

	if got := takeover.Truncate(time.Second); got != failedHostTimeout {
		t.Errorf("the other host has taken over after %v, want %v", takeover, failedHostTimeout)
	}
}

// A host joins while a failed one waits. The failure was under the former total, so it must neither
// fail the other hosts, nor count for items that have never run.
func TestFailureUnderAFormerTotalFailsOnlyItsHost(t *testing.T) {
	natstest.Medium(t)
	for _, mode := range []balance.Mode{balance.StrictEpoch, balance.Overlap} {
		natstest.RunBubble(t, fmt.Sprint("mode ", mode), func(t *testing.T, s *natstest.Server) {
			var failed atomic.Bool
			var lastSuccesses [4]atomic.Int64 // by index: the total
			delays := []time.Duration{0, 0, 0, 10 * time.Second}
			codes := runHostsUnderNever(t, s, mode, delays, func(ctx context.Context, index, total int) int {
				if pause.For(ctx, []time.Duration{3, 2, 20, 1}[index]*time.Second) != nil {
					return exit.OK
				}
				if index == 0 && !failed.Swap(true) {
					return 7
				}
				lastSuccesses[index].Store(int64(total))
				return exit.OK
			})

			if want := []int{7, 0, 0, 0}; !slices.Equal(codes, want) {
				t.Errorf("the hosts have exited with %v, want %v", codes, want)
			}
			if got, want := lastSuccesses[0].Load(), lastSuccesses[2].Load(); got != want {
				t.Errorf("index 0 has last succeeded under the total %d, want %d", got, want)
			}
		})
	}
}
