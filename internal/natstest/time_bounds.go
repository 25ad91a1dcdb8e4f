package natstest

import (
	"context"
	"fmt"
	"sync"
	"testing"
	"time"

	"github.com/natsfabric/natsfabric/internal/base/pause"
)

const (
	// loadProbeInterval is how long the timer that measures the machine's load waits each time.
	loadProbeInterval = 10 * time.Millisecond
	// A machine is starved if that timer was late by starvedShare of the time, or by starvedStall
	// at once. On an idle machine it is late by 1 or 2 %.
	starvedShare = 0.2
	starvedStall = 250 * time.Millisecond
)

// TimeBounds reports the tight bounds on real time that a test has missed. A starved machine
// misses them without a fault of the product, so the test then counts as skipped, unless
// something else fails. Do not use it for a bound on which safety depends, or in fake time.
type TimeBounds struct {
	t testing.TB

	mu      sync.Mutex
	delays  timerDelays
	excused string // the first bound that was missed while the machine was starved
}

// WatchTimeBounds measures the machine's load from now until the test ends.
func WatchTimeBounds(t testing.TB) *TimeBounds {
	b := &TimeBounds{t: t}
	var measuring sync.WaitGroup
	measuring.Go(func() { b.measureLoad(t.Context()) })
	t.Cleanup(func() {
		measuring.Wait()
		if b.excused != "" && !t.Failed() {
			t.Log(b.excused)
			t.Skip("the machine was starved of CPU, so a bound on real time says nothing; run this test alone")
		}
	})
	return b
}

// Missed reports a missed bound. It is t.Errorf, unless the machine has been starved.
func (b *TimeBounds) Missed(format string, args ...any) {
	b.t.Helper()
	b.mu.Lock()
	defer b.mu.Unlock()

	switch {
	case !b.delays.starved():
		b.t.Errorf(format, args...)
	case b.excused == "":
		b.excused = fmt.Sprintf(format, args...)
	}
}

func (b *TimeBounds) measureLoad(ctx context.Context) {
	for {
		began := time.Now()
		if pause.For(ctx, loadProbeInterval) != nil {
			return
		}
		b.mu.Lock()
		b.delays.add(time.Since(began) - loadProbeInterval)
		b.mu.Unlock()
	}
}

// timerDelays sums up how late the timer of loadProbeInterval has been.
type timerDelays struct {
	elapsed, total, longest time.Duration
}

func (d *timerDelays) add(delay time.Duration) {
	d.elapsed += loadProbeInterval + delay
	d.total += delay
	d.longest = max(d.longest, delay)
}

func (d *timerDelays) starved() bool {
	return d.longest >= starvedStall || float64(d.total) > starvedShare*float64(d.elapsed)
}
