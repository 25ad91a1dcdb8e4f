//go:build unix

package tests

import (
	"context"
	"flag"
	"fmt"
	"os"
	"runtime"
	"runtime/debug"
	"slices"
	"sync/atomic"
	"testing"
	"time"

	"github.com/nats-io/nats.go"

	"github.com/natsfabric/natsfabric/balance"
	"github.com/natsfabric/natsfabric/embedded"
	"github.com/natsfabric/natsfabric/fabric"
	"github.com/natsfabric/natsfabric/internal/natstest"
)

var benchGroupLease = flag.Duration("balance.lease", fabric.DefaultLease, "the `lease` of the members that the benchmarks of balance measure, but for BalanceIdle")

// victimEnv has the test binary be a member of the group instead of running tests,
// until it is killed: its URL, its environment of the fabric, its PID, its lease.
const victimEnv = "NATSFABRIC_VICTIM"

func init() { asChild(victimEnv, runVictim) }

func runVictim(text string) error {
	ctx, cfg := context.Background(), fabric.Config{Cluster: "t"}
	if _, err := fmt.Sscan(text, &cfg.URL, &cfg.Env, &cfg.PID, &cfg.Lease); err != nil {
		return err
	}
	n, err := fabric.Join(ctx, cfg)
	if err != nil {
		return err
	}
	if _, err := balance.Join(ctx, n, balance.Config{Group: "g"}); err != nil {
		return err
	}
	fmt.Println("in")
	select {} // until it is killed
}

// startVictim returns once the process is in the group.
func startVictim(b *testing.B, url, env, pid string) *childProcess {
	b.Helper()
	cmd := childCommand(os.Args[0], victimEnv, fmt.Sprintf("%s %s %s %d", url, env, pid, *benchGroupLease))
	in := false
	s := spawn(b, pid, cmd, func(line []byte) { in = string(line) == "in" })
	s.until("in the group", func() bool { return in })
	return s
}

// A benchGroup is many members of one group in this process, each with a connection.
type benchGroup struct {
	b             *testing.B
	url           string
	env           string
	lease         time.Duration // 0: the default
	nodes         []*fabric.Node
	calls         []atomic.Int64 // of OnChange
	firstIndex    []atomic.Int64 // of each, the first index
	group         []*balance.Group
	tally         *natstest.Tally // of the totals that each was told
	firstNotified chan time.Time  // capacity 1: when a member was told a total that none had before
	total         atomic.Int64    // told last, by any

	expiredLeases atomic.Int64 // leases that ran out although their members live
}

// benchServer starts a server in this process, with SyncAlways as always.
func benchServer(b *testing.B) *embedded.Server {
	b.Helper()
	relaxGC(b, 400)
	return startEmbedded(b)
}

// keepViews: a thousand members in one process have half a gigabyte of views, which each
// would have alone in its own. It is not to be gone through all the time: the heap may grow by
// so many percent first, and the memory is kept.
func relaxGC(b *testing.B, percent int) {
	gc := debug.SetGCPercent(percent)
	b.Cleanup(func() { debug.SetGCPercent(gc) })
}

// joinBatchSize is how many join at a time where it is not the joining that is measured: a
// thousand at once are more than a busy machine takes, and then leases run out.
const joinBatchSize = 50

// newBenchGroup returns a group without members.
func newBenchGroup(b *testing.B, lease time.Duration, url, env string, size int) *benchGroup {
	tr := &benchGroup{b: b, url: url, env: env, lease: lease, nodes: make([]*fabric.Node, size), calls: make([]atomic.Int64, size),
		firstIndex: make([]atomic.Int64, size), group: make([]*balance.Group, size), tally: natstest.NewTally(size), firstNotified: make(chan time.Time, 1)}
	b.Cleanup(tr.leaveAll)
	return tr
}

// joinAll has all members join, so many at once. The first two have the system connection.
func (bg *benchGroup) joinAll(system *nats.Conn, rejoin time.Duration, atOnce int) *benchGroup {
	b, size := bg.b, len(bg.nodes)
	b.Helper()
	told := time.Now()
	for first := 0; first < size; first += atOnce {
		if time.Since(told) > 10*time.Second {
			told = time.Now()
			fmt.Fprintf(os.Stderr, "%s: %d of %d members have joined; %d leases ran out\n", b.Name(), first, size, bg.expiredLeases.Load())
		}
		natstest.Check(b, runConcurrently(min(atOnce, size-first), func(i int) error { return bg.join(first+i, system, rejoin) }))
	}
	return bg
}

// leaveAll has all leave who have not. A thousand that stay for the next measurement
// would be in its way.
func (bg *benchGroup) leaveAll() {
	leave(bg.b, bg.nodes...)
	clear(bg.nodes)
}

// deleteFabric calls leaveAll and deletes the bucket: it has some thousand records of which
// each would end by itself later, in the time of another measurement.
func (bg *benchGroup) deleteFabric() {
	bg.b.Helper()
	bg.leaveAll()
	clear(bg.group) // half a gigabyte
	nc := natstest.Dial(bg.b, bg.url)
	defer nc.Close()
	natstest.DeleteStream(bg.b, natstest.JetStream(bg.b, nc), "KV_fab_t_"+bg.env)
}

func (bg *benchGroup) join(i int, system *nats.Conn, rejoin time.Duration) error {
	if err := bg.joinFabric(i, system); err != nil {
		return err
	}
	return bg.joinGroup(i, rejoin)
}

// joinFabric makes i a member of the fabric.
func (bg *benchGroup) joinFabric(i int, system *nats.Conn) (err error) {
	ctx, cancel := context.WithTimeout(bg.b.Context(), 2*waitTimeout)
	defer cancel()
	cfg := fabric.Config{Cluster: "t", Env: bg.env, PID: numberedPID(i), URL: bg.url, Lease: bg.lease, Inbox: fabric.Inbox{Off: true}}
	if i < 2 {
		cfg.System = system
	}
	if bg.nodes[i], err = fabric.Join(ctx, cfg); err != nil {
		return err
	}
	go countExpiredLeases(bg.b.Context(), bg.nodes[i], &bg.expiredLeases)
	return nil
}

// countExpiredLeases counts the leases that a node loses.
func countExpiredLeases(ctx context.Context, n *fabric.Node, lapses *atomic.Int64) {
	for e, err := range n.Events(ctx) {
		if err == nil && e.Kind == fabric.Lost {
			lapses.Add(1)
		}
	}
}

// joinGroup makes i, a member of the fabric, one of the group.
func (bg *benchGroup) joinGroup(i int, rejoin time.Duration) (err error) {
	ctx, cancel := context.WithTimeout(bg.b.Context(), 2*waitTimeout)
	defer cancel()
	bg.group[i], err = balance.Join(ctx, bg.nodes[i], balance.Config{Group: "g", Rejoin: rejoin, OnChange: func(s balance.Share) {
		bg.calls[i].Add(1)
		bg.firstIndex[i].Store(int64(s.First))
		if s.First < 0 { // it lost its lease, or leaves: its total is only what it expects
			bg.tally.Saw(i, 0)
			return
		}
		if bg.total.Swap(int64(s.Total)) != int64(s.Total) {
			select {
			case bg.firstNotified <- time.Now():
			default:
			}
		}
		bg.tally.Saw(i, s.Total)
	}})
	return err
}

// await returns when so many members were told the total last. It tells of its progress,
// since a thousand members take a while on a busy machine.
func (bg *benchGroup) await(total, members int) {
	bg.b.Helper()
	all := bg.tally.Agreed(total, members)
	progress := time.NewTicker(10 * time.Second)
	defer progress.Stop()
	deadline := time.After(4 * waitTimeout)
	for {
		select {
		case <-all:
			return
		case <-progress.C:
			fmt.Fprintf(os.Stderr, "%s: %d members are to have the total %d: %v; %d leases ran out\n", bg.b.Name(), members, total, bg.tally, bg.expiredLeases.Load())
		case <-deadline:
			bg.b.Fatalf("%d members never have the total %d: %v; %d leases ran out", members, total, bg.tally, bg.expiredLeases.Load())
		}
	}
}

// waitUntilQuiet waits until a change is the first for a while, as most are. Before, it has the
// garbage collected: a thousand members in one process have half a gigabyte of views, to go
// through which takes half a second of both cores, and which each would have a thousandth of.
func waitUntilQuiet() {
	runtime.GC()
	<-time.After(3 * time.Second)
}

// reportPercentiles gives the times' median, 99th percentile and maximum in milliseconds, and
// how many leases ran out although their members live: if any did, the machine was too
// busy for so many members, and the times say little.
func reportPercentiles(b *testing.B, took []time.Duration, lapses int64) {
	b.ReportMetric(float64(lapses), "lapses")
	slices.Sort(took)
	for name, at := range map[string]int{"p50": len(took) / 2, "p99": len(took) * 99 / 100, "max": len(took) - 1} {
		b.ReportMetric(float64(took[at].Microseconds())/1000, name+"-ms")
	}
	b.ReportMetric(0, "ns/op")
}
