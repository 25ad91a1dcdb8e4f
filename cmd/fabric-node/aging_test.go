//go:build unix

package main

import (
	"bytes"
	"context"
	"fmt"
	"maps"
	"os"
	"os/signal"
	"slices"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/nats-io/nats.go"

	"github.com/natsfabric/natsfabric/fabric"
	"github.com/natsfabric/natsfabric/internal/coordination/record/lockrecord"
	"github.com/natsfabric/natsfabric/internal/kv"
	"github.com/natsfabric/natsfabric/internal/natstest"
	"github.com/natsfabric/natsfabric/internal/natstest/testenv"
	"github.com/natsfabric/natsfabric/internal/ops/gauge"
	"github.com/natsfabric/natsfabric/internal/ops/statuswatch"
	"github.com/natsfabric/natsfabric/internal/protocol/bucketkey"
	"github.com/natsfabric/natsfabric/lock"
	"github.com/natsfabric/natsfabric/status"
)

// An agingTest counts the requests of operations in fake time.
type agingTest struct {
	*agingFabric
	t           *testing.T
	server      *natstest.Server
	coordinator *nats.Conn
}

// The fabric is measured when it is new, with deleted names and departures at two sizes, and then with
// as many live names in addition.
func TestAging(t *testing.T) {
	natstest.Slow(t)
	testenv.SetHome(t)
	signals := make(chan os.Signal, 1)
	signal.Notify(signals, syscall.SIGUSR2) // the goroutines of os/signal must not start in a bubble
	defer signal.Stop(signals)

	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		t.Cleanup(func() { time.Sleep(2 * roundTrip) }) // for the last delayed bytes
		a := &agingTest{t: t, server: s, coordinator: s.Connect()}
		a.agingFabric = newAgingFabric(t, fabric.Config{Cluster: "shop", NATS: []nats.Option{nats.InProcessServer(s.Provider())}}, a.coordinator)
		age := func(names int) {
			a.addDeletedNames(names)
			a.addDepartures(names/10, false)
		}

		young := a.countAll()
		age(100)
		small := a.countAll()
		age(900)
		large := a.countAll()
		a.copyName("livejob", 1000)
		live := a.countAll()

		for _, op := range slices.Sorted(maps.Keys(young)) {
			t.Logf("%-22s %5d new, %5d small, %5d large, %5d live", op, young[op], small[op], large[op], live[op])
			limit := 2 * young[op]
			for _, c := range agingCommands {
				if c.line == op {
					limit = young[op] + 50 // fewer records than that may be read key by key
				}
			}
			if got := max(small[op], large[op], live[op]); got > limit {
				t.Errorf("%s takes %d requests, want at most %d", op, got, limit)
			}
		}
		a.checkScopes()
		a.checkDistantLocks()
		a.checkRevivedLocks()
	})
}

// countAll returns the number of requests of each operation.
func (a *agingTest) countAll() map[string]uint64 {
	counts := map[string]uint64{"coordinator, 15 s": a.countCoordinator()}
	for _, c := range agingCommands {
		counts[c.line] = a.countSent(c.line, c.output, "PUB ")
	}
	counts["scrape"], counts["idle web, 15 s"] = a.countMonitoring()
	counts["20 handovers"] = a.countHandovers()
	return counts
}

// countSent runs a command line, and returns how often it has sent text.
func (a *agingTest) countSent(line, output, text string) uint64 {
	var n atomic.Uint64
	server := a.server.Link().Tap(func(data []byte) { n.Add(uint64(bytes.Count(data, []byte(text)))) })
	if err := a.run(a.t.Context(), line, output, nats.InProcessServer(server)); err != nil {
		a.t.Error(err)
	}
	return n.Load()
}

func requestsDuring(nc *nats.Conn, f func()) uint64 {
	before := nc.Stats().OutMsgs
	f()
	return nc.Stats().OutMsgs - before
}

// countCoordinator counts while five short-lived processes join each second.
func (a *agingTest) countCoordinator() uint64 {
	return requestsDuring(a.coordinator, func() {
		for range 15 {
			a.addDepartures(5, true)
			time.Sleep(time.Second)
		}
	})
}

// countMonitoring counts after the first scrape, which reads as much as status does.
func (a *agingTest) countMonitoring() (scrape, idle uint64) {
	nc := a.server.Connect()
	node := a.join(fabric.Config{Conn: nc, Passive: true})
	source := gauge.New(node)
	for range 2 {
		time.Sleep(2 * time.Second)
		scrape = requestsDuring(nc, func() {
			if readable := source.ReadFabric(a.t.Context())[0]; readable.Value != 1 {
				a.t.Error("the scrape cannot read the fabric")
			}
		})
	}

	watcher := statuswatch.Start(a.t.Context(), statuswatch.Config{Fabric: status.Config{Node: node}, Always: true})
	defer watcher.Close()
	time.Sleep(time.Second)
	return scrape, requestsDuring(nc, func() { time.Sleep(15 * time.Second) })
}

// countHandovers counts the requests of one of two processes that take turns.
func (a *agingTest) countHandovers() uint64 {
	defer time.Sleep(3 * time.Second) // until the lock's record has expired
	nc := a.server.Connect()
	nodes := []*fabric.Node{a.join(fabric.Config{Conn: nc, Guest: true}), a.join(fabric.Config{Conn: a.server.Connect(), Guest: true})}
	return requestsDuring(nc, func() {
		var wg sync.WaitGroup
		for _, node := range nodes {
			wg.Go(func() {
				defer node.Leave(a.t.Context())
				work := func(context.Context, *lock.Lock) error { time.Sleep(time.Millisecond); return nil }
				for range 10 {
					if err := must(lock.New(node, lock.Config{})).Do(a.t.Context(), "x", work); err != nil {
						a.t.Error(err)
					}
				}
			})
		}
		wg.Wait()
	})
}

// A bulk read takes few requests, so their number does not show whether a command reads too much.
func (a *agingTest) checkScopes() {
	for _, c := range agingCommands {
		if c.scoped && a.countSent(c.line, c.output, bucketkey.AllElections) > 0 {
			a.t.Errorf("%s reads all elections", c.line)
		}
	}
}

// Another node writes a lot during each round trip of a distant node, but the server has no queue.
func (a *agingTest) checkDistantLocks() {
	const seconds = 4
	distant := &distantServer{link: a.server.Link(), began: time.Now()}
	lockerOf := func(cfg fabric.Config) (*fabric.Node, *lock.Locker) {
		cfg.Guest = true
		node := a.join(cfg)
		return node, must(lock.New(node, lock.Config{}))
	}
	farNode, far := lockerOf(fabric.Config{NATS: []nats.Option{nats.InProcessServer(distant)}})
	nearNode, near := lockerOf(a.cfg)
	defer farNode.Leave(a.t.Context())
	defer nearNode.Leave(a.t.Context())

	ctx := natstest.Within(a.t, seconds*time.Second)
	var granted, names atomic.Int64
	var wg sync.WaitGroup
	for range 64 {
		wg.Go(func() {
			count := func(context.Context, *lock.Lock) error { granted.Add(1); return nil }
			for far.Do(ctx, fmt.Sprint(names.Add(1)), count) == nil {
			}
		})
	}
	for near.Do(ctx, "near", func(context.Context, *lock.Lock) error { return nil }) == nil {
		time.Sleep(time.Second / 800)
	}
	wg.Wait()
	time.Sleep(3 * time.Second)

	rate := granted.Load() / seconds
	a.t.Logf("a distant node gets %d locks a second", rate)
	if rate < 140 {
		a.t.Error("want at least 140")
	}
}

// Released locks have come back, as after a crash of the server, and only a short command runs.
func (a *agingTest) checkRevivedLocks() {
	ctx := a.t.Context()
	holder := lockrecord.Entry{PID: string(a.member.PID()), Inc: a.member.Incarnation(), ID: 1, Limit: 1, Slot: 1}
	natstest.Check(a.t, a.member.Leave(ctx))
	node := a.join(fabric.Config{Conn: a.server.Connect(), Guest: true})
	for i := range 1100 {
		record := lockrecord.Record{Key: lockrecord.Key(fmt.Sprint("order-", i)), Entries: []lockrecord.Entry{holder}}
		natstest.Must(a.bucket.Put(ctx, kv.Write{Key: record.Key, Value: record.Encode()}))(a.t)
	}

	natstest.Must(must(lock.New(node, lock.Config{})).Acquire(ctx, "real"))(a.t)
	if l := natstest.Must(status.Read(ctx, status.Config{Node: node}))(a.t).Locks; l.Names != 1 || l.Uncounted != 0 {
		a.t.Errorf("status has %d locks and %d uncounted records, want only the real lock", l.Names, l.Uncounted)
	}

	a.countSent("lock x -- echo \x00", "", "PUB ") // with a NUL in its argument, no process is forked
	time.Sleep(3 * time.Second)
	if keys := natstest.Must(a.bucket.Keys(ctx, bucketkey.AllLocks))(a.t); len(keys) != 1 {
		a.t.Errorf("%d locks have a record after a lock command, want only the real one", len(keys))
	}
}
