package delivery

import (
	"cmp"
	"flag"
	"fmt"
	"math/rand/v2"
	"slices"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/nats-io/nats.go/jetstream"

	"github.com/natsfabric/natsfabric/fabric"
	"github.com/natsfabric/natsfabric/internal/natstest"
	"github.com/natsfabric/natsfabric/internal/natstest/memcluster"
)

var seedRange = flag.String("seeds", "1-8", "the seeds of TestRandomDelivery: one, or a range such as 1-200")

var members = []fabric.PID{"a", "b", "c", "d"}

const guest fabric.PID = "guest"

const (
	faultsInARun = 5
	// settleTime is enough for every repair and report after the last fault.
	settleTime = 40 * time.Second
)

func TestRandomDelivery(t *testing.T) {
	natstest.Long(t)
	first, last, _ := strings.Cut(*seedRange, "-")
	from := natstest.Must(strconv.ParseUint(first, 10, 64))(t)
	to := natstest.Must(strconv.ParseUint(cmp.Or(last, first), 10, 64))(t)

	for seed := from; seed <= to; seed++ {
		t.Run(fmt.Sprint("seed ", seed), func(t *testing.T) {
			memcluster.Bubble(t, func(t *testing.T, c *memcluster.Cluster) {
				r := &run{t: t, cluster: c, seed: seed, dice: rand.New(rand.NewPCG(seed, 0)), ledger: newLedger()}
				r.mode = []fabric.Mode{fabric.Standard, fabric.Reliable}[seed%2]
				if seed/2%2 == 1 {
					r.busy = members[len(members)-1]
				}
				t.Logf("mode %v, busy receiver %q", r.mode, r.busy)
				r.play()
			})
		})
	}
}

// A run is the scene of one seed.
type run struct {
	t       *testing.T
	cluster *memcluster.Cluster
	seed    uint64
	dice    *rand.Rand
	ledger  *ledger

	mode fabric.Mode // of all processes
	busy fabric.PID  // the member with a small inbox and a slow handler, or empty

	started  atomic.Uint64 // counts the processes
	visitors sync.WaitGroup
}

func (r *run) play() {
	for _, pid := range append(members, guest) {
		r.start(pid)
	}
	time.Sleep(time.Second)

	// The faults take turns in coming first, so that a few seeds have all of them. Each round of
	// seeds begins one fault later, so that each fault comes first in each mode.
	count := uint64(len(faults))
	for i := range faultsInARun {
		f := faults[r.dice.IntN(len(faults))]
		if i == 0 {
			f = faults[(r.seed+r.seed/count)%count]
		}
		r.t.Logf("%s: %s", time.Now().Format(clock), f.name)
		r.startVisitor(i)
		f.inject(r)
		time.Sleep(r.duration(5 * time.Second))
	}

	r.visitors.Wait()
	for _, p := range r.ledger.running() {
		p.stopSending()
	}
	time.Sleep(settleTime)
	r.sendLastBroadcasts()
	r.ledger.check(r.t)
	for _, p := range r.ledger.running() {
		p.leave(r.t)
	}
}

// sendLastBroadcasts checks that no fault has left a process deaf, not even a guest.
// A Reliable broadcast goes only to members.
func (r *run) sendLastBroadcasts() {
	running := r.ledger.running()
	for _, from := range running {
		id := r.ledger.begin(&producer{process: from}, fabric.Everyone)
		natstest.Check(r.t, from.node.SendMsg(r.t.Context(), &fabric.Message{To: fabric.Everyone, ID: id}))
		time.Sleep(100 * time.Millisecond)

		for _, to := range running {
			isAddressed := to.isMember || !to.passive && r.mode == fabric.Standard
			if to != from && isAddressed && !r.ledger.hasHandled(to, id) {
				r.t.Errorf("%s has not got the last broadcast of %s", to.name, from.name)
			}
		}
	}
}

func (r *run) duration(limit time.Duration) time.Duration {
	return time.Duration(r.dice.Int64N(int64(limit)))
}

// anyProcess returns a process that is no visitor.
func (r *run) anyProcess() *process {
	running := slices.DeleteFunc(r.ledger.running(), func(p *process) bool {
		return !slices.Contains(append(members, guest), p.node.PID())
	})
	p := running[r.dice.IntN(len(running))]
	r.t.Log("  of", p.name)
	return p
}

var faults = []struct {
	name   string
	inject func(*run)
}{
	{"a connection breaks", func(r *run) { r.breakConnection(r.duration(3 * time.Second)) }},
	{"a connection breaks for longer than a lease", func(r *run) { r.breakConnection(fabric.DefaultLease + r.duration(15*time.Second)) }},
	{"a process cannot reconnect for a moment", func(r *run) {
		p := r.anyProcess()
		p.link.Sever()
		time.Sleep(r.duration(2 * time.Second))
		p.link.Heal()
	}},
	{"a server crashes", func(r *run) {
		server := r.dice.IntN(memcluster.Size)
		r.cluster.Kill(server)
		time.Sleep(r.duration(5 * time.Second))
		r.cluster.Start(server)
		r.cluster.AwaitReady()
	}},
	{"the routes of a server lose what they hold", func(r *run) {
		r.cluster.Isolate(r.dice.IntN(memcluster.Size))
		time.Sleep(r.duration(8 * time.Second))
		r.cluster.ResetRoutes()
		r.cluster.Heal()
		r.cluster.AwaitLeaders()
	}},
	{"a process leaves and restarts while a route is broken", (*run).deployDuringBreak},
	{"a process crashes and restarts", func(r *run) {
		p := r.anyProcess()
		p.crash(r.t)
		r.start(p.node.PID())
	}},
	{"a process leaves and restarts", func(r *run) {
		p := r.anyProcess()
		p.leave(r.t)
		r.start(p.node.PID())
	}},
	{"the bucket is lost", (*run).deleteBucket},
}

// breakConnection stalls the connection of a process, which then breaks and loses what it holds.
func (r *run) breakConnection(stall time.Duration) {
	p := r.anyProcess()
	p.link.Cut()
	time.Sleep(stall)
	p.link.Sever()
	p.link.Heal()
}

// deployDuringBreak replaces a process while two servers cannot reach each other. The third has the
// leaders, so that all processes keep their leases.
func (r *run) deployDuringBreak() {
	third := r.dice.IntN(memcluster.Size)
	r.cluster.AwaitReady()
	r.cluster.MoveLeaders(third)
	r.cluster.Break((third+1)%memcluster.Size, (third+2)%memcluster.Size)
	r.cluster.ResetRoutes()
	time.Sleep(r.duration(2 * time.Second))

	p := r.anyProcess()
	p.leave(r.t)
	r.ledger.leaveInBreak(p)
	var healing sync.WaitGroup
	outage := r.duration(8 * time.Second)
	healing.Go(func() {
		time.Sleep(outage)
		r.cluster.Heal()
	})
	r.start(p.node.PID())
	healing.Wait()
	r.cluster.AwaitLeaders()
}

func (r *run) deleteBucket() {
	r.cluster.AwaitLeaders()
	nc := r.cluster.Connect(0)
	defer nc.Close()
	js := natstest.Must(jetstream.New(nc))(r.t)

	for name := range js.KeyValueStoreNames(r.t.Context()).Name() {
		natstest.Check(r.t, js.DeleteKeyValue(r.t.Context(), name))
	}

	// All leases are gone now, although a process that is cut off learns that much later.
	for _, p := range r.ledger.running() {
		r.ledger.loseLease(p)
	}
}
