package consume

import (
	"context"
	"flag"
	"fmt"
	"math/rand/v2"
	"reflect"
	"strconv"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/natsfabric/natsfabric/internal/base/pause"
	"github.com/natsfabric/natsfabric/internal/natstest"
)

var (
	firstSeed = flag.Uint64("states.seed", 1, "the first seed of the random test")
	seedCount = flag.Uint64("states.seeds", 1, "how many seeds the random test runs")
)

// A ledger is a nested state. The later release adds Tax to each day, and Points to the whole.
type (
	formerLedger struct {
		Orders int
		Days   map[string]struct{ Cents int }
	}
	laterLedger struct {
		Orders, Points int
		Days           map[string]struct{ Cents, Tax int }
	}
)

// book adds a cent to a day, as both releases do for each message.
// Only the later release also adds a tax and a point.
func (l *laterLedger) book(day string, withTax bool) {
	if l.Days == nil {
		l.Days = map[string]struct{ Cents, Tax int }{}
	}
	entry := l.Days[day]
	entry.Cents++
	if withTax {
		entry.Tax++
		l.Points++
	}
	l.Days[day] = entry
	l.Orders++
}

func bookLaterLedger(_ context.Context, m *Message, l *laterLedger) error {
	l.book(string(m.Data), true)
	m.Publish("bills.taxed", fmt.Append(nil, m.Sequence))
	return nil
}

func bookFormerLedger(_ context.Context, m *Message, l *formerLedger) error {
	if l.Days == nil {
		l.Days = map[string]struct{ Cents int }{}
	}
	entry := l.Days[string(m.Data)]
	entry.Cents++
	l.Days[string(m.Data)] = entry
	l.Orders++
	return nil
}

// listThroughout lists the states until stop is called. No key is ever deleted, so each list must
// have the keys of the one before.
func listThroughout(t *testing.T, p *process) (stop func()) {
	ctx, cancel := context.WithCancel(t.Context())
	var lists atomic.Int64
	var wg sync.WaitGroup
	wg.Go(func() {
		var previous map[string]laterLedger
		for pause.For(ctx, 2*time.Second) == nil {
			states, err := ListStates[laterLedger](ctx, p.node, Config{Group: "g"})
			if err != nil {
				continue // an outage
			}
			for key := range previous {
				if _, ok := states[key]; !ok {
					t.Errorf("a list of %d states lacks the key %s", len(states), key)
				}
			}
			previous = states
			lists.Add(1)
		}
	})
	stop = sync.OnceFunc(func() {
		cancel()
		wg.Wait()
		if lists.Load() < 10 {
			t.Errorf("%d lists have succeeded, want at least 10", lists.Load())
		}
	})
	t.Cleanup(stop)
	return stop
}

// Two hosts change between two releases, in deploys and through faults. The seed chooses the
// messages, the releases and the faults, but not the order of goroutines.
func TestStatesAreExactThroughRandomRollbacks(t *testing.T) {
	natstest.Long(t)
	for seed := *firstSeed; seed < *firstSeed+*seedCount; seed++ {
		t.Run(fmt.Sprint("seed ", seed), func(t *testing.T) {
			onOneAndThreeServers(t, func(t *testing.T, d *deployment) {
				runRandomRollbacks(t, d, rand.New(rand.NewPCG(seed, 0)))
			})
		})
	}
}

func runRandomRollbacks(t *testing.T, d *deployment, random *rand.Rand) {
	const rounds, ordersPerRound = 10, 20
	cfg := Config{Output: d.stateOutput(), MaxBackoff: 2 * time.Second}
	started := 0
	start := func(later bool) *stateMember {
		started++
		if later {
			return d.startWithState(fmt.Sprint("later", started), cfg, bookLaterLedger)
		}
		return d.startWithState(fmt.Sprint("former", started), cfg, bookFormerLedger)
	}
	first := start(false)
	time.Sleep(2 * time.Second)
	hosts, isLater := []*stateMember{first, start(true)}, []bool{false, true}
	stopListing := listThroughout(t, d.process("reader"))

	type order struct {
		key, day string
		seq      uint64
	}
	var orders []order
	for round := range rounds {
		for range ordersPerRound { // each round has new keys, and a new day
			o := order{key: fmt.Sprint(random.IntN(6 + 2*round)), day: fmt.Sprint(round - random.IntN(2))}
			o.seq = d.order(o.key, o.day)
			orders = append(orders, o)
		}
		time.Sleep(time.Duration(random.IntN(100)) * time.Millisecond)

		i := random.IntN(len(hosts))
		switch link := hosts[i].link; random.IntN(5) {
		case 0:
			link.Sever()
		case 1:
			link.Cut()
			time.Sleep(2 * deploymentLease)
			link.Heal()
		case 2:
			d.crashServer()
		}
		hosts[i].stop()
		isLater[i] = !isLater[i]
		hosts[i] = start(isLater[i])
		time.Sleep(2 * deploymentLease)
	}

	// The later release serves the keys that have waited.
	last := start(true)
	for _, host := range hosts {
		host.stop()
	}
	time.Sleep(4 * deploymentLease)
	stopListing()

	taxed := map[uint64]bool{}
	for _, text := range d.stored("bills.taxed") {
		taxed[natstest.Must(strconv.ParseUint(text, 10, 64))(t)] = true
	}
	want := map[string]laterLedger{}
	for _, o := range orders {
		ledger := want[o.key]
		ledger.book(o.day, taxed[o.seq])
		want[o.key] = ledger
	}
	got := natstest.Must(ListStates[laterLedger](natstest.Within(t, time.Minute), last.process.node, Config{Group: "g"}))(t)
	if !reflect.DeepEqual(got, want) {
		t.Errorf("the states are %v, want %v", got, want)
	}
	t.Logf("the later release has handled %d of %d messages", len(taxed), len(orders))
}
