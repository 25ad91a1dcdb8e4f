//go:build linux

package peers

import (
	"context"
	"flag"
	"fmt"
	"os/exec"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"go.etcd.io/etcd/client/v3/concurrency"

	"github.com/natsfabric/natsfabric/fabric"
	"github.com/natsfabric/natsfabric/internal/natstest"
	"github.com/natsfabric/natsfabric/lock"
)

// The lock benchmarks compare package lock with etcd's concurrency.Mutex, on single servers that sync every write. An
// iteration runs each side for -lock.time, and the results are medians:
//
//	go test -run '^$' -bench Lock -benchtime 5x -etcd /path/to/etcd
var (
	lockTime   = flag.Duration("lock.time", 2*time.Second, "how long each side of a lock benchmark runs in one iteration")
	lockServer = flag.String("lock.server", "nats", "the server of the lock benchmarks: nats, or nats-unsynced for nats-server's default of not syncing each write")
)

// A lockClient has a connection of its own. It locks a name and returns the function that unlocks it.
type lockClient func(ctx context.Context, name string) (unlock func(context.Context) error, err error)

func fabricLockClients(b *testing.B, n int) (clients []lockClient) {
	url := startRole(b, *lockServer, b.TempDir()).readyText
	for i := range n {
		node := natstest.Must(fabric.Join(b.Context(), fabric.Config{Cluster: "locks", PID: fabric.PID(fmt.Sprint("c", i)), URL: url}))(b)
		b.Cleanup(func() { node.Leave(natstest.Within(b, waitTimeout)) })
		locker := natstest.Must(lock.New(node, lock.Config{}))(b)
		clients = append(clients, func(ctx context.Context, name string) (func(context.Context) error, error) {
			held, err := locker.Acquire(ctx, name)
			if err != nil {
				return nil, err
			}
			return held.Release, nil
		})
	}
	return clients
}

func etcdLockClients(b *testing.B, n int) (clients []lockClient) {
	path, err := exec.LookPath(*etcdPath)
	if err != nil {
		b.Skipf("no etcd to compare with: %v", err)
	}
	_, url := startEtcd(b, path, fabric.DefaultLease)
	for range n {
		client := natstest.Must(dialEtcd(context.Background(), url))(b)
		session := natstest.Must(concurrency.NewSession(client, concurrency.WithTTL(int(fabric.DefaultLease.Seconds()))))(b)
		b.Cleanup(func() { session.Close(); client.Close() })
		clients = append(clients, func(ctx context.Context, name string) (func(context.Context) error, error) {
			mutex := concurrency.NewMutex(session, "/lock/"+name)
			return mutex.Unlock, mutex.Lock(ctx)
		})
	}
	return clients
}

// A lockLoad is one side of a comparison.
type lockLoad struct {
	label      string
	clients    []lockClient
	goroutines int           // spread over the clients
	name       func() string // of the next lock
	rates      []float64
	spread     int64 // the largest difference between the turns of two goroutines in one run
}

// run has the goroutines lock and unlock without a pause. It measures from the moment at which each has had a turn, so
// that the queue has formed.
func (l *lockLoad) run(b *testing.B) {
	var stop atomic.Bool
	var warm, done sync.WaitGroup
	turns := make([]atomic.Int64, l.goroutines)
	for i := range turns {
		warm.Add(1)
		done.Go(func() {
			warmed := sync.OnceFunc(warm.Done)
			defer warmed()
			for !stop.Load() {
				unlock, err := l.clients[i%len(l.clients)](b.Context(), l.name())
				if err == nil {
					turns[i].Add(1)
					err = unlock(b.Context())
				}
				if err != nil {
					b.Errorf("%s: %v", l.label, err)
					return
				}
				warmed()
			}
		})
	}
	warm.Wait()
	counts, began := make([]int64, len(turns)), time.Now()
	for i := range turns {
		counts[i] = turns[i].Load()
	}
	time.Sleep(*lockTime)
	var total int64
	for i := range turns {
		counts[i] = turns[i].Load() - counts[i]
		total += counts[i]
	}
	l.rates = append(l.rates, float64(total)/time.Since(began).Seconds())
	l.spread = max(l.spread, slices.Max(counts)-slices.Min(counts))
	stop.Store(true)
	done.Wait()
}

// compareLocks alternates between two loads, and reports their rates and the ratio of the first to the second.
func compareLocks(b *testing.B, first, second *lockLoad) {
	var ratios []float64
	for b.Loop() {
		first.run(b)
		second.run(b)
		ratios = append(ratios, first.rates[len(ratios)]/second.rates[len(ratios)])
	}
	median := func(values []float64) float64 { return slices.Sorted(slices.Values(values))[len(values)/2] }
	b.ReportMetric(median(first.rates), first.label+"-locks/s")
	b.ReportMetric(median(second.rates), second.label+"-locks/s")
	b.ReportMetric(median(ratios), "ratio")
	b.ReportMetric(0, "ns/op")
}

func compareWithEtcd(b *testing.B, clients, goroutines int, name func() string) (ours, etcd *lockLoad) {
	etcd = &lockLoad{label: "etcd", clients: etcdLockClients(b, clients), goroutines: goroutines, name: name}
	ours = &lockLoad{label: "fabric", clients: fabricLockClients(b, clients), goroutines: goroutines, name: name}
	compareLocks(b, ours, etcd)
	return ours, etcd
}

func oneName() string { return "x" }

func BenchmarkLockUncontended(b *testing.B) { compareWithEtcd(b, 1, 1, oneName) }

// BenchmarkLockContended measures handovers among 50 connections, and how evenly they get the lock.
func BenchmarkLockContended(b *testing.B) {
	ours, etcd := compareWithEtcd(b, 50, 50, oneName)
	b.ReportMetric(float64(ours.spread), "fabric-turns-apart")
	b.ReportMetric(float64(etcd.spread), "etcd-turns-apart")
}

// BenchmarkLockNewNames has 64 goroutines of one process use each name once.
func BenchmarkLockNewNames(b *testing.B) {
	var last atomic.Int64
	compareWithEtcd(b, 1, 64, func() string { return fmt.Sprint("order-", last.Add(1)) })
}

// BenchmarkLockLongQueue compares 1,200 goroutines on one name with 20, in four processes. etcd takes no part, because
// its mutex does not exclude the goroutines of one session from each other.
func BenchmarkLockLongQueue(b *testing.B) {
	clients := fabricLockClients(b, 4)
	compareLocks(b, &lockLoad{label: "1200", clients: clients, goroutines: 1200, name: oneName}, &lockLoad{label: "20", clients: clients, goroutines: 20, name: oneName})
}
