package values_test

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"math/rand/v2"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/natsfabric/natsfabric/fabric"
	"github.com/natsfabric/natsfabric/internal/natstest"
	"github.com/natsfabric/natsfabric/internal/natstest/memcluster"
	"github.com/natsfabric/natsfabric/internal/natstest/nodetest"
	"github.com/natsfabric/natsfabric/values"
)

var (
	firstSeed = flag.Uint64("values.seed", 1, "the first seed of the random test")
	seedCount = flag.Uint64("values.seeds", 3, "how many seeds the random test runs")
)

// The lists have a plain key and two encoded ones, and the last is long enough for pages.
var (
	lists     = []string{"list", "list: é", "long list"}
	otherKeys = []string{"other", "other@host:1"}
)

const longList = 2

// Three nodes append unique words to shared lists, while servers crash, hand over and are cut off.
// The seed chooses the faults and the calls, but not the order of goroutines.
func TestUpdatesAndWatchesSurviveRandomFaults(t *testing.T) {
	natstest.Long(t)
	for seed := *firstSeed; seed < *firstSeed+*seedCount; seed++ {
		t.Run(fmt.Sprint("seed ", seed), func(t *testing.T) {
			memcluster.Bubble(t, func(t *testing.T, c *memcluster.Cluster) { runRandomFaults(t, c, seed) })
		})
	}
}

func runRandomFaults(t *testing.T, c *memcluster.Cluster, seed uint64) {
	var links []*memcluster.Link
	var sets []*values.Set
	var followers []*follower
	for i := range memcluster.Size {
		links = append(links, c.RotatingLink(i))
		links[i].Delay(20 * time.Millisecond) // so that faults often meet a write in flight
		sets = append(sets, setOf(t, joinCluster(t, links[i], nodetest.NumberedPID(i))))
		followers = append(followers, follow(t, sets[i], ""))
	}
	put(t, sets[0], lists[longList], strings.Repeat(" ", 5000))
	followers = append(followers, follow(t, setOf(t, joinCluster(t, c.RotatingLink(0), "passive", passive)), ""))

	running, stop := context.WithCancel(t.Context())
	ledgers := make([]ledger, len(sets))
	var wg sync.WaitGroup
	for i, set := range sets {
		wg.Go(func() { ledgers[i] = writeRandomly(running, t, set, i, rand.New(rand.NewPCG(seed, uint64(i+1)))) })
	}
	r := rand.New(rand.NewPCG(seed, 0))
	for range 4 {
		time.Sleep(time.Duration(2000+r.IntN(4000)) * time.Millisecond)
		injectFault(t, c, links, r)
		loseReplies(links, r)
	}
	stop()
	wg.Wait()
	time.Sleep(15 * time.Second) // for the writes whose outcome is unknown

	stored := list(t, sets[0])
	checkLedgers(t, stored, ledgers)
	for i, f := range followers {
		f.await(t, stored, 30*time.Second)
		if _, wentBack := f.snapshot(); len(wentBack) > 0 {
			t.Errorf("watch %d went back for %q", i, wentBack)
		}
	}
}

// injectFault causes one fault, and ends it.
func injectFault(t *testing.T, c *memcluster.Cluster, links []*memcluster.Link, r *rand.Rand) {
	kind, duration, target := r.IntN(5), time.Duration(1+r.IntN(14))*time.Second, r.IntN(memcluster.Size)
	if leader := c.LeaderOf(nodetest.Bucket); r.IntN(3) > 0 && leader >= 0 {
		target = leader
	}
	t.Logf("fault %d at %d for %v", kind, target, duration)

	switch kind {
	case 0:
		c.Kill(target)
		time.Sleep(duration)
		c.Start(target)
	case 1:
		c.Isolate(target)
		time.Sleep(duration)
	case 2:
		c.Freeze(target)
		time.Sleep(duration)
	case 3:
		c.StepDownStreams()
	case 4:
		links[target].CutReplies()
		time.Sleep(duration)
		links[target].Heal()
	}
	c.Heal()
	c.AwaitLeaders()
}

// loseReplies breaks connections whose requests have reached the server.
func loseReplies(links []*memcluster.Link, r *rand.Rand) {
	for range 6 {
		time.Sleep(time.Duration(r.IntN(1000)) * time.Millisecond)
		link := links[r.IntN(len(links))]
		link.CutReplies()
		time.Sleep(50 * time.Millisecond)
		link.Kill()
		link.Heal()
	}
}

// A ledger has the error of the Update that appended each word.
type ledger map[string]error

func writeRandomly(running context.Context, t *testing.T, set *values.Set, node int, r *rand.Rand) ledger {
	l := ledger{}
	for n := 0; running.Err() == nil; n++ {
		ctx, cancel := context.WithTimeout(t.Context(), time.Duration(1+r.IntN(20))*time.Second)
		word, key, other := fmt.Sprint(node, "-", n), lists[r.IntN(len(lists))], otherKeys[r.IntN(len(otherKeys))]
		switch r.IntN(6) {
		case 0: // often long enough for pages
			set.Put(ctx, other, fmt.Appendf(nil, "%*s", r.IntN(12_000), word))
		case 1:
			set.Delete(ctx, other)
		case 2:
			set.Update(ctx, key, keep)
		default:
			_, l[word] = set.Update(ctx, key, func(old []byte) ([]byte, error) { return fmt.Append(old, " ", word), nil })
			e, err := set.Get(ctx, key)
			answered := err == nil || errors.Is(err, values.ErrNotFound)
			if l[word] == nil && answered && !strings.Contains(string(e.Value)+" ", " "+word+" ") {
				t.Errorf("Get = %q, %v; want the word %s that was just appended", strings.Fields(string(e.Value)), err, word)
			}
		}
		cancel()
		time.Sleep(time.Duration(r.IntN(200)) * time.Millisecond)
	}
	return l
}

func checkLedgers(t *testing.T, stored state, ledgers []ledger) {
	count := map[string]int{}
	for _, key := range lists {
		for word := range strings.FieldsSeq(stored[key]) {
			count[word]++
		}
	}

	succeeded, unknown := 0, 0
	for _, l := range ledgers {
		for word, err := range l {
			least, most := 0, 0
			if err == nil {
				succeeded++
				least, most = 1, 1
			} else if errors.Is(err, fabric.ErrUnknownOutcome) {
				unknown++
				most = 1
			}
			if count[word] < least || count[word] > most {
				t.Errorf("%s is stored %d times after the error %v, want %d to %d times", word, count[word], err, least, most)
			}
		}
	}

	t.Logf("%d updates succeeded, and %d had an unknown outcome", succeeded, unknown)
	if succeeded < 30 {
		t.Errorf("%d updates succeeded, want at least 30", succeeded)
	}
}
