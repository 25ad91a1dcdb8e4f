package random

import (
	"flag"
	"fmt"
	"os"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/natsfabric/natsfabric/internal/natstest"
	"github.com/natsfabric/natsfabric/tests/random/delay"
)

var seedRange = flag.String("seeds", "1-24", "the seeds of TestRandom: one, or a range such as 1-3000")

func TestRandom(t *testing.T) {
	natstest.Gate(t)
	if text, isChild := os.LookupEnv(seedVariable); isChild {
		runSeed(t, natstest.Must(strconv.ParseUint(text, 10, 64))(t), os.Getenv(plantVariable))
		return
	}

	first, last, err := parseSeeds(*seedRange)
	if err != nil {
		t.Fatalf("-seeds %s: want a number, or a range such as 1-3000: %v", *seedRange, err)
	}

	program := childProgram(t)
	var processorTime time.Duration
	var failed []uint64
	for seed := first; seed <= last; seed++ {
		result := runChild(t, program, seed, "")
		processorTime += result.processorTime
		if result.err != nil {
			failed = append(failed, seed)
			t.Error(result.report(t))
		}
	}

	count := last - first + 1
	t.Logf("%d seeds (delays: %t, race detector: %t), %v of processor time each; failed: %v",
		count, delay.Injected, natstest.Race, (processorTime / time.Duration(count)).Round(time.Millisecond), failed)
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
