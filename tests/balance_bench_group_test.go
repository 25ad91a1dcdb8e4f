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
	"github.com/natsfabric/natsfabric/internal/natstest/nodetest"
)

var benchGroupLease = flag.Duration("balance.lease", fabric.DefaultLease, "the `lease` of the members that the benchmarks of balance measure, but for BalanceIdle")

// victimEnv makes the test binary run as a member of the group until it is killed. Its value holds the
// server's URL, the fabric's environment, the PID and the lease.
const victimEnv = "NATSFABRIC_VICTIM"

func init() { nodetest.AsChild(victimEnv, runVictim) }

func runVictim(text string) error {
	ctx, cfg := context.Background(), fabric.Config{Cluster: "t"}
	if _, err := fmt.Sscan(text, &cfg.URL, &cfg.Env, &cfg.PID, &cfg.Lease); err != nil {
		return err
	}
	n, err := fabric.Join(ctx, cfg)
	if err != nil {
		return err
	}
	if _, err := balance.Join(ctx, n, balance.Config{Group: "g", Mode: balance.Overlap}); err != nil {
		return err
	}
	fmt.Println("in")
	select {} // until it is killed
}

// startVictim starts a member process for the benchmark to kill, and returns once it has joined the group.
func startVictim(b *testing.B, url, env, pid string) *childProcess {
	b.Helper()
	cmd := nodetest.ChildCommand(os.Args[0], victimEnv, fmt.Sprintf("%s %s %s %d", url, env, pid, *benchGroupLease))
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
	calls         []atomic.Int64 // calls of OnChange, by member
	firstIndex    []atomic.Int64 // the first index of each member's share
	group         []*balance.Group
	tally         *natstest.Tally // the latest total that each member has received
	firstNotified chan time.Time  // capacity 1: when the first member received a new total
	total         atomic.Int64    // the latest total that any member has received

	expiredLeases atomic.Int64 // leases that expired although their members were alive
}

// benchServer starts an embedded server that syncs every write.
func benchServer(b *testing.B) *embedded.Server {
	b.Helper()
	relaxGC(b, 400)
	return startEmbedded(b)
}

// relaxGC lets the heap grow by the given percentage between collections, and keeps the memory. A thousand
// members in one process hold half a gigabyte of views, and scanning it all the time is a cost that
// separate processes would not have.
func relaxGC(b *testing.B, percent int) {
	gc := debug.SetGCPercent(percent)
	b.Cleanup(func() { debug.SetGCPercent(gc) })
}

// joinBatchSize is how many members join at a time when joining is not what is measured. A thousand at once
// overload a busy machine, and then leases expire.
const joinBatchSize = 50

// newBenchGroup returns a group without members.
func newBenchGroup(b *testing.B, lease time.Duration, url, env string, size int) *benchGroup {
	tr := &benchGroup{b: b, url: url, env: env, lease: lease, nodes: make([]*fabric.Node, size), calls: make([]atomic.Int64, size),
		firstIndex: make([]atomic.Int64, size), group: make([]*balance.Group, size), tally: natstest.NewTally(size), firstNotified: make(chan time.Time, 1)}
	b.Cleanup(tr.leaveAll)
	return tr
}

// joinAll joins all members, atOnce at a time. The first two get the system connection.
func (bg *benchGroup) joinAll(system *nats.Conn, rejoin time.Duration, atOnce int) *benchGroup {
	b, size := bg.b, len(bg.nodes)
	b.Helper()
	told := time.Now()
	for first := 0; first < size; first += atOnce {
		if time.Since(told) > 10*time.Second {
			told = time.Now()
			fmt.Fprintf(os.Stderr, "%s: %d of %d members have joined; %d leases ran out\n", b.Name(), first, size, bg.expiredLeases.Load())
		}
		natstest.Check(b, nodetest.RunConcurrently(min(atOnce, size-first), func(i int) error { return bg.join(first+i, system, rejoin) }))
	}
	return bg
}

// leaveAll makes the remaining members leave, so that they do not disturb the next measurement.
func (bg *benchGroup) leaveAll() {
	nodetest.Leave(bg.b, bg.nodes...)
	clear(bg.nodes)
}

// deleteFabric calls leaveAll and deletes the bucket. Otherwise its thousands of records would expire
// during a later measurement.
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
	ctx, cancel := context.WithTimeout(bg.b.Context(), 2*nodetest.WaitTimeout)
	defer cancel()
	cfg := fabric.Config{Cluster: "t", Env: bg.env, PID: nodetest.NumberedPID(i), URL: bg.url, Lease: bg.lease, Inbox: fabric.Inbox{Off: true}}
	if i < 2 {
		cfg.System = system
	}
	if bg.nodes[i], err = fabric.Join(ctx, cfg); err != nil {
		return err
	}
	go nodetest.CountExpiredLeases(bg.b.Context(), bg.nodes[i], &bg.expiredLeases)
	return nil
}

// joinGroup makes i, a member of the fabric, one of the group.
func (bg *benchGroup) joinGroup(i int, rejoin time.Duration) (err error) {
	ctx, cancel := context.WithTimeout(bg.b.Context(), 2*nodetest.WaitTimeout)
	defer cancel()
	bg.group[i], err = balance.Join(ctx, bg.nodes[i], balance.Config{Group: "g", Mode: balance.Overlap, Rejoin: rejoin, OnChange: func(s balance.Share) {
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

// await waits until the given number of members have received total as their latest one. It logs its
// progress, because a thousand members take a while on a busy machine.
func (bg *benchGroup) await(total, members int) {
	bg.b.Helper()
	all := bg.tally.Agreed(total, members)
	progress := time.NewTicker(10 * time.Second)
	defer progress.Stop()
	deadline := time.After(4 * nodetest.WaitTimeout)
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

// waitUntilQuiet collects the garbage, and then waits so that the next change is the first for a while, as
// most changes are. A collection of the views of a thousand members takes both cores for half a second,
// which must not fall into the measurement.
func waitUntilQuiet() {
	runtime.GC()
	<-time.After(3 * time.Second)
}

// reportPercentiles reports the median, 99th percentile and maximum of the times in milliseconds. It also
// reports how many leases of live members expired. If any did, the machine was overloaded and the times
// mean little.
func reportPercentiles(b *testing.B, took []time.Duration, lapses int64) {
	b.ReportMetric(float64(lapses), "lapses")
	slices.Sort(took)
	for name, at := range map[string]int{"p50": len(took) / 2, "p99": len(took) * 99 / 100, "max": len(took) - 1} {
		b.ReportMetric(float64(took[at].Microseconds())/1000, name+"-ms")
	}
	b.ReportMetric(0, "ns/op")
}
