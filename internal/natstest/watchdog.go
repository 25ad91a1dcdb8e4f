package natstest

import (
	"fmt"
	"regexp"
	"runtime/debug"
	"runtime/pprof"
	"strings"
	"sync"
	"time"
)

const (
	watchdogInterval = 3 * time.Second
	// A bubble hangs if this many checks in a row find it blocked. One that waits for I/O gets
	// longer, because it may be waiting for a starved process.
	maxBlockedChecks   = 4
	maxBlockedIOChecks = 40
)

// A watchdog runs outside a bubble, and detects the two hangs that package synctest does not:
//
//   - All goroutines are blocked, but one waits for a mutex or for I/O, so the clock stands still.
//   - The test waits for something that never happens, while timers keep the clock running.
//
// Elapsed time does not tell these from a starved machine. So the watchdog looks at the states of
// the goroutines for the first, and at the processor time for the second.
type watchdog struct {
	interval time.Duration
	cpuLimit time.Duration // 0: no limit
}

// bubbleCPULimit returns several times the processor time of the longest bubble in such a run.
func bubbleCPULimit() time.Duration {
	limit := map[runSize]time.Duration{
		quickRun: time.Minute, mediumRun: time.Minute, gateRun: 3 * time.Minute, slowRun: 8 * time.Minute,
	}[size()]
	if Race {
		return 8 * limit
	}
	return limit
}

// start watches until stop is called. A hang ends the process, because a bubble cannot be canceled.
func (w watchdog) start(test string) (stop func()) {
	done := make(chan struct{})
	var wg sync.WaitGroup
	wg.Go(func() {
		if hang := w.awaitHang(done); hang != "" {
			debug.SetTraceback("all")
			panic(fmt.Sprintf("%s hangs in fake time: %s", test, hang))
		}
	})
	return func() {
		close(done)
		wg.Wait()
	}
}

// awaitHang returns the description of a hang, or "" when done is closed.
func (w watchdog) awaitHang(done <-chan struct{}) string {
	cpuAtStart := cpuTime()
	blockedChecks := 0
	for {
		cpuBefore := cpuTime()
		select {
		case <-done:
			return ""
		case <-time.After(w.interval):
		}

		if w.cpuLimit > 0 && cpuTime()-cpuAtStart > w.cpuLimit {
			return fmt.Sprintf("it has used %v of processor time. See below what its goroutine waits for, "+
				"or lift the limit with %s=night", w.cpuLimit, sizeVariable)
		}

		// Collecting the stacks would slow a busy test down, and add to its allocations.
		blockers := ""
		if idle := cpuTime()-cpuBefore < w.interval/20; idle {
			blockers = clockBlockers(allStacks())
		}
		if blockers == "" {
			blockedChecks = 0
			continue
		}

		blockedChecks++
		waitsForIO := strings.Contains(blockers, "[IO wait")
		if blockedChecks >= maxBlockedIOChecks || blockedChecks >= maxBlockedChecks && !waitsForIO {
			return "the clock cannot advance while these goroutines wait:\n\n" + blockers + "\n\nAll goroutines follow."
		}
	}
}

func allStacks() string {
	var stacks strings.Builder
	_ = pprof.Lookup("goroutine").WriteTo(&stacks, 2) // a Builder does not fail
	return stacks.String()
}

var (
	bubbleStatePattern  = regexp.MustCompile(`^goroutine [^\[]+\[(.*), synctest bubble \d+`)
	blockedStatePattern = regexp.MustCompile(`^(sync\.|chan |select|IO wait)`)
)

// clockBlockers returns the stacks of the goroutines in a bubble that are blocked, but not durably.
// It returns "" if any goroutine in a bubble can make progress.
func clockBlockers(stacks string) string {
	var blockers []string
	for stack := range strings.SplitSeq(stacks, "\n\n") {
		state := bubbleStatePattern.FindStringSubmatch(stack)
		if state == nil || strings.Contains(state[1], "(durable)") {
			continue
		}
		if !blockedStatePattern.MatchString(state[1]) {
			return ""
		}
		blockers = append(blockers, stack)
	}
	return strings.Join(blockers, "\n\n")
}
