package consume

import (
	"context"
	"log/slog"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/natsfabric/natsfabric/internal/base/pause"
	"github.com/natsfabric/natsfabric/internal/natstest"
)

// A fakeProcessor models Go's run queue in fake time, where computing takes no time. Each goroutine
// that computes gets one turn, and one at the end of the queue waits for all of them.
type fakeProcessor struct {
	turn      time.Duration
	computing atomic.Int64
}

// With 64 handlers, a slowTurn delays a reply by 3.8 s, which costs the share. A quickTurn does not.
const (
	slowTurn  = 60 * time.Millisecond
	quickTurn = 5 * time.Millisecond
)

func (p *fakeProcessor) queueTime() time.Duration { return time.Duration(p.computing.Load()) * p.turn }

// wait replaces processorWait. It ends early if the queue shrinks.
func (p *fakeProcessor) wait() time.Duration {
	began := time.Now()
	time.Sleep(p.turn) // so that an earlier wait ends first
	for time.Since(began) < p.queueTime() {
		time.Sleep(p.turn)
	}
	return time.Since(began)
}

// compute is a Handler that needs five turns.
func (p *fakeProcessor) compute(ctx context.Context, _ *Message) error {
	p.computing.Add(1)
	defer p.computing.Add(-1)
	for range 5 {
		pause.For(ctx, p.queueTime())
	}
	return ctx.Err()
}

// handleOn runs a member whose replies wait in the run queue of p, until the test ends.
func (m *testMember) handleOn(t *testing.T, p *fakeProcessor, h Handler) {
	m.measureWait = p.wait
	ctx, cancel := context.WithCancel(context.WithoutCancel(t.Context()))
	delaying := natstest.Go(func() error {
		pause.Every(ctx, 50*time.Millisecond, func() { m.link.Delay(p.queueTime() / 2) })
		m.link.Delay(0)
		return nil
	})
	handling := natstest.Go(func() error { return m.Handle(ctx, h) })
	t.Cleanup(func() {
		cancel()
		<-delaying
		<-handling
	})
}

// allowedWorkers returns the limit that the member's scheduler has.
func (m *testMember) allowedWorkers() int {
	m.mu.Lock()
	defer m.mu.Unlock()
	return m.sched.maxWorkers - m.sched.withheldWorkers
}

// cpuWarnings counts the warnings that name the CPU.
type cpuWarnings struct {
	losses, lowerings, lateSaves atomic.Int64

	blockUntil <-chan struct{} // if set, the logger blocks in each of them until it is closed
}

func (w *cpuWarnings) logger() *slog.Logger {
	return natstest.OnLog(func(r slog.Record) {
		switch {
		case r.Level != slog.LevelWarn || !strings.Contains(r.Message, "CPU"):
			return
		case strings.HasPrefix(r.Message, "gave up this member's share"):
			w.losses.Add(1)
		case strings.HasPrefix(r.Message, "running fewer handlers") && strings.Contains(r.Message, "Workers"):
			w.lowerings.Add(1)
		case strings.HasPrefix(r.Message, "progress is stored late") && strings.Contains(r.Message, "Workers"):
			w.lateSaves.Add(1)
		}
		if w.blockUntil != nil {
			<-w.blockUntil
		}
	})
}
