package process_test

import (
	"cmp"
	"context"
	"fmt"
	"log/slog"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/nats-io/nats.go"

	"github.com/natsfabric/natsfabric/balance"
	"github.com/natsfabric/natsfabric/election"
	"github.com/natsfabric/natsfabric/fabric"
	"github.com/natsfabric/natsfabric/internal/coordination/inside"
	"github.com/natsfabric/natsfabric/internal/natstest"
	"github.com/natsfabric/natsfabric/lock"
)

// A lossCell starts size units of work on one host, ends its lease, and checks that all are told.
// It returns the cost of that, or 0 if it counts none.
type lossCell func(t *testing.T, size int) (cost int)

// The margin for stopping work is fixed, however much of it a host runs. No cell measures real
// time: commands must be killed while all scans are blocked, and the other rows use fake time. The
// table is in this package because only its tests can block the scans.
func TestLostLeaseStopsAllWork(t *testing.T) {
	natstest.Long(t)
	// Ten times the work costs ten times as much if that is linear, and a hundred if quadratic.
	const scale, maxGrowth = 10, 20

	for _, row := range []struct {
		name      string
		usualSize int
		counts    string
		cell      lossCell
	}{
		{"balance", 8, "reads of /proc", commandCell("balance -p crawl -n %d")},
		{"consume", 8, "reads of /proc", commandCell("consume ORDERS --group ORDERS --key-token 2 --workers %d")},
		{"pipe", 64, "visits of grants", pipeCell},
		{"locks", 50, "", goCell(holdLocks)},
		{"elections", 10, "", goCell(leadElections)},
		{"strict partitions", 64, "", goCell(ownPartitions)},
	} {
		t.Run(row.name, func(t *testing.T) {
			var costs []int
			for _, size := range []int{row.usualSize, scale * row.usualSize} {
				t.Run(fmt.Sprint(size), func(t *testing.T) { costs = append(costs, row.cell(t, size)) })
			}
			if row.counts == "" || len(costs) < 2 {
				return
			}

			usual, large := costs[0], costs[1]
			t.Logf("%d and %d %s", usual, large, row.counts)
			if large >= maxGrowth*usual {
				t.Errorf("%d times the work takes %d %s instead of %d, want less than %d times as many",
					scale, large, row.counts, usual, maxGrowth)
			}
		})
	}
}

const (
	workGrace = time.Second
	// clockError allows for the real clocks that a lease reads to notice a suspension.
	clockError = 50 * time.Millisecond
)

// A goProgram calls work for each of size units, and returns when ctx has ended.
type goProgram func(ctx context.Context, node *fabric.Node, size int, work func(context.Context) error) error

// goCell cuts a Go program off, and blocks its logger. Each unit must get its whole grace.
func goCell(program goProgram) lossCell {
	return func(t *testing.T, size int) int {
		natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
			ctx, cancel := context.WithCancel(t.Context())
			var isCut atomic.Bool
			logger := natstest.OnLog(func(slog.Record) {
				if isCut.Load() {
					<-ctx.Done()
				}
			})
			link := s.Link()
			node := natstest.Must(fabric.Join(t.Context(), fabric.Config{
				Cluster: "shop", PID: "a", Logger: logger, NATS: []nats.Option{nats.InProcessServer(link)},
			}))(t)

			var started atomic.Int64
			told := make(chan time.Time, size) // has room for each unit
			work := func(ctx context.Context) error {
				started.Add(1)
				select {
				case <-fabric.Held(ctx).Done():
					told <- time.Now()
				case <-t.Context().Done():
				}
				return nil
			}
			done := natstest.Go(func() error { return program(ctx, node, size, work) })
			t.Cleanup(func() {
				cancel()
				link.Heal()
				if err := <-done; t.Failed() {
					t.Log("the program has returned:", err)
				}
				node.Leave(natstest.Within(t, time.Minute))
			})
			natstest.Eventually(t, "the start of all work", func() bool { return started.Load() == int64(size) })

			state, _ := inside.Host(node).Session.State()
			isCut.Store(true)
			link.Cut()
			natstest.Await(t, "the end of the lease", state.Hold.Context(0).Done())
			expiredAt := time.Now()

			for range size {
				grace := expiredAt.Sub(natstest.Await(t, "each unit to be told", told))
				if grace < workGrace-clockError {
					t.Fatalf("a unit is told %v before the lease expires, want %v", grace, workGrace)
				}
			}
		})
		return 0
	}
}

func holdLocks(ctx context.Context, node *fabric.Node, size int, work func(context.Context) error) error {
	locker, err := lock.New(node, lock.Config{Grace: workGrace})
	if err != nil {
		return err
	}
	return forEachName(size, func(name string) error {
		return locker.Do(ctx, name, func(ctx context.Context, _ *lock.Lock) error { return work(ctx) })
	})
}

func leadElections(ctx context.Context, node *fabric.Node, size int, work func(context.Context) error) error {
	return forEachName(size, func(name string) error {
		e, err := election.New(node, election.Config{Name: name, Grace: workGrace})
		if err != nil {
			return err
		}
		return e.Lead(ctx, func(ctx context.Context, _ *election.Term) error { return work(ctx) })
	})
}

func ownPartitions(ctx context.Context, node *fabric.Node, size int, work func(context.Context) error) error {
	cfg := balance.Config{Group: "carts", Partitions: size, Mode: balance.StrictIndex, Grace: workGrace}
	return balance.Run(ctx, node, cfg, func(ctx context.Context, _ *balance.Task) error { return work(ctx) })
}

// forEachName calls f concurrently with n names, and returns one of its errors.
func forEachName(n int, f func(name string) error) error {
	errs := make([]error, n)
	var calls sync.WaitGroup
	for i := range n {
		calls.Go(func() { errs[i] = f(fmt.Sprint("unit-", i)) })
	}
	calls.Wait()
	return cmp.Or(errs...)
}
