package random

import (
	"cmp"
	"flag"
	"fmt"
	"os"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/natsfabric/natsfabric/internal/natstest"
	"github.com/natsfabric/natsfabric/tests/random/delay"
)

var (
	seedRange    = flag.String("seeds", "", "the seeds of TestRandom: one, or a range such as 1-3000")
	onlyClusters = flag.Bool("only-clusters", false, "skip the seeds that run on one server")
)

// Without -seeds, the gate runs every kind of plan on one server, and ten seeds on three. The slow
// tests run every kind on three servers too.
const (
	gateSeeds = "1-50"
	slowSeeds = "1-160"
)

// cutOffGroupSeed runs after either range. Its consumer group must advance while a server is cut
// off, which no seed of gateSeeds checks.
const cutOffGroupSeed = 765

// skippedProgress matches the line that awaitAdvance logs for a skippedCheck.
var skippedProgress = regexp.MustCompile(`(?m)` + skippedPrefix + `.*$`)

// injectedFault matches the line that host.inject logs.
var injectedFault = regexp.MustCompile(`(?m)/operator fault: (.*)$`)

func TestRandom(t *testing.T) {
	natstest.Gate(t)
	if text, isChild := os.LookupEnv(seedVariable); isChild {
		runSeed(t, natstest.Must(strconv.ParseUint(text, 10, 64))(t), os.Getenv(plantVariable))
		return
	}

	seeds := selectSeeds(t)
	program := childProgram(t)
	var processorTime time.Duration
	var failed, skipped []uint64
	faults := map[string]int{}
	for _, seed := range seeds {
		result := runChild(t, program, seed, "")
		processorTime += result.processorTime
		for _, match := range injectedFault.FindAllSubmatch(result.log, -1) {
			faults[string(match[1])]++
		}
		if line := skippedProgress.Find(result.log); line != nil {
			// The summary of .ci/run counts skipped tests by their reason.
			skipped = append(skipped, seed)
			t.Run(fmt.Sprint("progress of seed ", seed), func(t *testing.T) { t.Skip(string(line)) })
		}
		if result.err != nil {
			failed = append(failed, seed)
			t.Error(result.report(t))
		}
	}

	count := len(seeds)
	t.Logf("%d seeds (delays: %t, race detector: %t), %v of processor time each; failed: %v",
		count, delay.Injected, natstest.Race, (processorTime / time.Duration(count)).Round(time.Millisecond), failed)
	t.Logf("faults: %v", faults)
	t.Logf("%d seeds skipped a check of progress: %v", len(skipped), skipped)
}

// A change to newPlan can give a seed another meaning. Choose a new cutOffGroupSeed then.
func TestCutOffGroupSeedChecksProgress(t *testing.T) {
	p := newPlan(cutOffGroupSeed)

	if !slices.ContainsFunc(p.features, func(f *feature) bool { return f.name == consumers().name }) {
		t.Errorf("the plan has no consumer group: %v", p)
	}
	if p.lastingFault == nil || !p.lastingFault.keepsClients {
		t.Fatalf("the lasting fault is %q, want one whose server keeps its clients", p.lastingFault)
	}
	if p.mayReturnToCutOffServer() {
		t.Errorf("the plan skips the check of its group's progress: %v", p)
	}
}

// selectSeeds returns the seeds that the flags ask for.
func selectSeeds(t *testing.T) (seeds []uint64) {
	defaultSeeds := slowSeeds
	if natstest.Quick() {
		defaultSeeds = gateSeeds
	}
	text := cmp.Or(*seedRange, defaultSeeds)
	first, last, err := parseSeeds(text)
	if err != nil {
		t.Fatalf("-seeds %s: want a number, or a range such as 1-3000: %v", text, err)
	}

	for seed := first; seed <= last; seed++ {
		if !*onlyClusters || runsOnCluster(seed) {
			seeds = append(seeds, seed)
		}
	}
	if *seedRange == "" {
		seeds = append(seeds, cutOffGroupSeed)
	}
	if len(seeds) == 0 {
		t.Fatalf("-seeds %s has no seed on three servers: those are the multiples of %d", text, clusterSeedInterval)
	}
	return seeds
}

func parseSeeds(text string) (first, last uint64, err error) {
	from, to, isRange := strings.Cut(text, "-")
	if !isRange {
		to = from
	}
	if first, err = strconv.ParseUint(from, 10, 63); err != nil {
		return 0, 0, err
	}
	if last, err = strconv.ParseUint(to, 10, 63); err != nil {
		return 0, 0, err
	}
	if last < first {
		return 0, 0, fmt.Errorf("%d is less than %d", last, first)
	}
	return first, last, nil
}
