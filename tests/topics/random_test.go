package topics

import (
	"cmp"
	"context"
	"flag"
	"fmt"
	"math/rand/v2"
	"strconv"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/natsfabric/natsfabric/fabric"
	"github.com/natsfabric/natsfabric/internal/natstest"
	"github.com/natsfabric/natsfabric/internal/natstest/memcluster"
)

var seedRange = flag.String("seeds", "1-7", "the seeds of TestRandomTopics: one, or a range such as 1-200")

const (
	faultsInARun = 4
	// silenceTime is how long a subscriber takes to report a publisher that has fallen silent.
	silenceTime = 11 * time.Second
)

func TestRandomTopics(t *testing.T) {
	natstest.Long(t)
	first, last, _ := strings.Cut(*seedRange, "-")
	from := natstest.Must(strconv.ParseUint(first, 10, 64))(t)
	to := natstest.Must(strconv.ParseUint(cmp.Or(last, first), 10, 64))(t)

	for seed := from; seed <= to; seed++ {
		t.Run(fmt.Sprint("seed ", seed), func(t *testing.T) {
			memcluster.Bubble(t, func(t *testing.T, c *memcluster.Cluster) {
				r := &run{t: t, cluster: c, seed: seed, dice: rand.New(rand.NewPCG(seed, 0))}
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
	ledger  ledger
	running []*process // all but the visitors
}

func (r *run) play() {
	r.cluster.Delay(memcluster.DefaultDelay + r.duration(5*time.Millisecond))
	for _, pid := range []fabric.PID{"a", "b", "c", "d", guest} {
		r.running = append(r.running, r.start(pid))
	}
	ctx, stopVisitors := context.WithCancel(r.t.Context())
	var visitors sync.WaitGroup
	visitors.Go(func() { r.sendVisitors(ctx) })
	defer func() {
		stopVisitors()
		visitors.Wait()
	}()

	// A rolling deploy is no fault.
	for range 3 {
		time.Sleep(r.duration(4 * time.Second))
		i := r.dice.IntN(len(r.running))
		r.running[i].leave(r.t, r.dice.IntN(2) == 0)
		r.restart(i)
	}
	time.Sleep(silenceTime)

	// The faults take turns in coming first, so that a few seeds have all of them.
	for i := range faultsInARun {
		f := faults[r.dice.IntN(len(faults))]
		if i == 0 {
			f = faults[r.seed%uint64(len(faults))]
		}
		began := time.Now()
		f.inject(r)
		r.awaitConnections()
		r.t.Logf("%s to %s: %s", began.Format(clock), time.Now().Format(clock), f.name)
		r.ledger.addFault(began, time.Now())
		time.Sleep(noticeTime + time.Second + r.duration(3*time.Second))
	}

	stopVisitors()
	visitors.Wait()
	for _, p := range r.running {
		p.leave(r.t, false)
	}
	r.ledger.check(r.t)
}

// sendVisitors runs one short-lived guest after another, until ctx ends.
func (r *run) sendVisitors(ctx context.Context) {
	dice := rand.New(rand.NewPCG(r.seed, 1))
	for n := 0; ctx.Err() == nil; n++ {
		if p, err := r.join(ctx, fabric.PID(fmt.Sprint("visitor", n)), true); err == nil { // a fault can prevent that
			for range 1 + dice.IntN(5) {
				p.publish(ctx, anyTopic(dice))
				time.Sleep(time.Duration(dice.IntN(2)*dice.IntN(700)) * time.Millisecond)
			}
			p.leave(r.t, false)
		}
		time.Sleep(time.Duration(dice.IntN(6000)) * time.Millisecond)
	}
}

func (r *run) restart(i int) { r.running[i] = r.start(r.running[i].node.PID()) }

func (r *run) awaitConnections() {
	for _, p := range r.running {
		for deadline := time.Now().Add(time.Minute); p.disconnected.Load(); time.Sleep(10 * time.Millisecond) {
			if time.Now().After(deadline) {
				r.t.Errorf("%s does not reconnect", p.name)
				break
			}
		}
	}
}

func (r *run) duration(limit time.Duration) time.Duration {
	return time.Duration(r.dice.Int64N(int64(limit)))
}

func (r *run) restoreRoutes() {
	r.cluster.ResetRoutes()
	r.cluster.Heal()
}

var faults = []struct {
	name   string
	inject func(*run)
}{
	{"a route loses a moment's messages", func(r *run) { r.breakRoute(r.duration(500 * time.Millisecond)) }},
	{"a route is broken for some seconds", func(r *run) { r.breakRoute(r.duration(15 * time.Second)) }},
	{"the routes of a server lose what they hold", func(r *run) {
		r.cluster.Isolate(r.dice.IntN(memcluster.Size))
		time.Sleep(r.duration(8 * time.Second))
		r.restoreRoutes()
	}},
	{"a server loses its power", func(r *run) {
		server := r.dice.IntN(memcluster.Size)
		r.cluster.PowerOff(server)
		time.Sleep(r.duration(8 * time.Second))
		r.cluster.Start(server)
		time.Sleep(2 * time.Second) // until the routes are back
	}},
	{"a connection loses what it holds", func(r *run) {
		link := r.running[r.dice.IntN(len(r.running))].link
		link.Cut()
		time.Sleep(r.duration(4 * time.Second))
		link.Sever()
		link.Heal()
		time.Sleep(100 * time.Millisecond) // until the node has noticed
	}},
	{"a publisher crashes with messages in its connection", func(r *run) {
		i := r.dice.IntN(len(r.running))
		r.running[i].link.Cut()
		time.Sleep(r.duration(2 * time.Second))
		r.running[i].crash(r.t)
		time.Sleep(silenceTime - noticeTime)
		r.restart(i)
	}},
	{"a publisher leaves behind a broken route", func(r *run) {
		i := r.dice.IntN(len(r.running))
		r.cluster.Isolate(r.running[i].link.Server())
		time.Sleep(r.duration(2 * time.Second))
		r.running[i].leave(r.t, false)
		time.Sleep(silenceTime - noticeTime)
		r.restoreRoutes()
		r.restart(i)
	}},
}

// breakRoute breaks one direction of a route, which then loses what it holds.
func (r *run) breakRoute(outage time.Duration) {
	from := r.dice.IntN(memcluster.Size)
	r.cluster.BreakOneWay(from, (from+1+r.dice.IntN(memcluster.Size-1))%memcluster.Size)
	time.Sleep(outage)
	r.restoreRoutes()
}
