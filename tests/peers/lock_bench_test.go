//go:build linux

package peers

import (
	"context"
	"flag"
	"fmt"
	"os/exec"
	"slices"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"go.etcd.io/etcd/client/v3/concurrency"

	"github.com/natsfabric/natsfabric/fabric"
	"github.com/natsfabric/natsfabric/internal/coordination/inside"
	"github.com/natsfabric/natsfabric/internal/coordination/record/lockrecord"
	"github.com/natsfabric/natsfabric/internal/natstest"
	"github.com/natsfabric/natsfabric/lock"
)

// The lock benchmarks compare package lock with etcd's concurrency.Mutex, on three servers and on one, which all sync every write. An
// iteration runs each side for -lock.time, and the results are medians:
//
//	go test -run '^$' -bench Lock -benchtime 5x -etcd /path/to/etcd
var (
	lockTime   = flag.Duration("lock.time", 2*time.Second, "how long each side of a lock benchmark runs in one iteration")
	lockServer = flag.String("lock.server", "nats", "the single server of the lock benchmarks: nats, or nats-unsynced for nats-server's default of not syncing each write")
)

// A lockClient has a connection of its own. It locks a name and returns the function that unlocks it.
type lockClient func(ctx context.Context, name string) (unlock func(context.Context) error, err error)

// startLockServers returns the URLs of the servers, with that of the bucket's leader last. So a single client is connected
// to a follower, and does not depend on chance. That favors etcd, whose client sends a third of its requests to the leader.
func startLockServers(b *testing.B, servers int) []string {
	if servers == 1 {
		return []string{startRole(b, *lockServer, b.TempDir()).readyText}
	}
	_, urls := startNATSCluster(b, "nats-member")
	node := natstest.Must(fabric.Join(b.Context(), fabric.Config{Cluster: "locks", URL: urls[0], Replicas: servers}))(b)
	defer node.Leave(b.Context())
	info, _, err := inside.Host(node).Session.Bucket().Inspect(b.Context())
	natstest.Check(b, err)
	leader := natstest.Must(strconv.Atoi(info.Cluster.Leader))(b)
	urls[leader], urls[servers-1] = urls[servers-1], urls[leader]
	return urls
}

func fabricLockClients(b *testing.B, servers, n int) (clients []lockClient) {
	urls := startLockServers(b, servers)
	for i := range n {
		node := natstest.Must(fabric.Join(b.Context(), fabric.Config{Cluster: "locks", PID: fabric.PID(fmt.Sprint("c", i)), URL: urls[i%servers]}))(b)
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

func etcdLockClients(b *testing.B, members, n int) (clients []lockClient) {
	path, err := exec.LookPath(*etcdPath)
	if err != nil {
		b.Skipf("no etcd to compare with: %v", err)
	}
	_, urls := startEtcd(b, path, members, fabric.DefaultLease)
	for range n {
		client := natstest.Must(dialEtcd(context.Background(), strings.Join(urls, ",")))(b)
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
	// warmUp is how long the load runs before it is measured. The same time passes after it, so
	// that the work which it has left to its servers does not slow the other side.
	warmUp time.Duration
	rates  []float64
	spread int64 // the largest difference between the turns of two goroutines in one run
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
	time.Sleep(l.warmUp)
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
	time.Sleep(l.warmUp)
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

// onEachSetup runs f with three servers, and with one.
func onEachSetup(b *testing.B, f func(b *testing.B, servers int)) {
	for _, servers := range []int{clusterSize, 1} {
		b.Run(fmt.Sprint("servers=", servers), func(b *testing.B) { f(b, servers) })
	}
}

func compareWithEtcd(b *testing.B, clients, goroutines int, warmUp time.Duration, name func() string) {
	onEachSetup(b, func(b *testing.B, servers int) {
		etcd := &lockLoad{label: "etcd", clients: etcdLockClients(b, servers, clients), goroutines: goroutines, name: name, warmUp: warmUp}
		ours := &lockLoad{label: "fabric", clients: fabricLockClients(b, servers, clients), goroutines: goroutines, name: name, warmUp: warmUp}
		compareLocks(b, ours, etcd)
		if clients > 1 {
			b.ReportMetric(float64(ours.spread), "fabric-turns-apart")
			b.ReportMetric(float64(etcd.spread), "etcd-turns-apart")
		}
	})
}

func oneName() string { return "x" }

func BenchmarkLockUncontended(b *testing.B) { compareWithEtcd(b, 1, 1, 0, oneName) }

// BenchmarkLockContended measures handovers among 50 connections, and how evenly they get the lock.
func BenchmarkLockContended(b *testing.B) { compareWithEtcd(b, 50, 50, 0, oneName) }

// BenchmarkLockNewNames has 64 goroutines of one process use each name once. It measures the
// sustained rate: a record expires some time after its release, which costs a third sync.
func BenchmarkLockNewNames(b *testing.B) {
	var last atomic.Int64
	compareWithEtcd(b, 1, 64, 3*lockrecord.EmptyTTL, func() string { return fmt.Sprint("order-", last.Add(1)) })
}

// BenchmarkLockLongQueue compares 1,200 goroutines on one name with 20, in four processes. etcd takes no part, because
// its mutex does not exclude the goroutines of one session from each other.
func BenchmarkLockLongQueue(b *testing.B) {
	clients := fabricLockClients(b, 1, 4)
	compareLocks(b, &lockLoad{label: "1200", clients: clients, goroutines: 1200, name: oneName}, &lockLoad{label: "20", clients: clients, goroutines: 20, name: oneName})
}
