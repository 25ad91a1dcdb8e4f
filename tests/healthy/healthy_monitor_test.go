package healthy

import (
	"context"
	"errors"
	"fmt"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/natsfabric/natsfabric/fabric"
	"github.com/natsfabric/natsfabric/internal/natstest/nodetest"
)

// A workUnit names something that one replica at a time works on.
type workUnit string

const (
	leaderUnit workUnit = "the leader"
	relayUnit  workUnit = "the relay"
	lockUnit   workUnit = "the lock"
	jobUnit    workUnit = "the job"
)

func partitionUnit(index int) workUnit { return workUnit(fmt.Sprint("partition ", index)) }
func customerUnit(key string) workUnit { return workUnit("customer " + key) }
func (u workUnit) isPartition() bool   { return strings.HasPrefix(string(u), "partition ") }

// A workMonitor follows the calls of all replicas. Between start and stop, it fails the test if:
//
//   - a call is told to stop now, or fails, although its replica has neither crashed nor lost its
//     lease in a long outage;
//   - a call is asked to finish, although its replica keeps running and its unit does not move;
//   - a unit's next step is later than the disturbance allows, on whichever replica.
type workMonitor struct {
	t        *testing.T
	failures atomic.Int32

	mu          sync.Mutex   // guards the fields below
	disturbance *disturbance // nil before start and after stop
	units       map[workUnit]*unitProgress
	worstDelay  time.Duration
	worstUnit   workUnit
}

type unitProgress struct {
	replica      *serviceReplica // of the latest call
	revoked      bool            // that call was asked to finish, so the next must be elsewhere
	lastStep     time.Time
	due          time.Time // of the next step
	excusedUntil time.Time // the disturbance concerns this unit, so no step is due earlier
}

func newWorkMonitor(t *testing.T) *workMonitor {
	units := map[workUnit]*unitProgress{leaderUnit: {}, relayUnit: {}, lockUnit: {}, jobUnit: {}}
	for i := range pollerPartitions {
		units[partitionUnit(i)] = &unitProgress{}
	}
	for i := range customerCount {
		units[customerUnit(strconv.Itoa(i))] = &unitProgress{}
	}
	return &workMonitor{t: t, units: units}
}

// start begins the checks, once each unit has made a step.
func (m *workMonitor) start(d disturbance) {
	m.awaitStepsAfter(time.Time{})
	m.mu.Lock()
	defer m.mu.Unlock()
	m.disturbance = &d
}

func (m *workMonitor) stop() {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.disturbance = nil
	m.t.Logf("longest delay of healthy work: %v, of %q", m.worstDelay.Round(time.Millisecond), m.worstUnit)
}

// failf reports only the first failures, because one lost lease causes dozens.
func (m *workMonitor) failf(format string, args ...any) {
	if m.failures.Add(1) <= 8 {
		m.t.Errorf("%s: %s", time.Now().Format("15:04:05.000"), fmt.Sprintf(format, args...))
	}
}

// awaitStepsAfter waits until every unit has made a step after the given time.
func (m *workMonitor) awaitStepsAfter(since time.Time) {
	deadline := time.Now().Add(nodetest.WaitTimeout)
	for idle := m.idleSince(since); len(idle) > 0; idle = m.idleSince(since) {
		if time.Now().After(deadline) {
			m.t.Fatalf("no progress for %v: %q", nodetest.WaitTimeout, idle)
		}
		time.Sleep(100 * time.Millisecond)
	}
}

func (m *workMonitor) idleSince(since time.Time) (idle []workUnit) {
	m.mu.Lock()
	defer m.mu.Unlock()
	for unit, p := range m.units {
		if !p.lastStep.After(since) {
			idle = append(idle, unit)
		}
	}
	return idle
}

// excuse lets a unit that the disturbance concerns stand still for d.
func (m *workMonitor) excuse(unit workUnit, d time.Duration) {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.units[unit].excusedUntil = time.Now().Add(d)
}

// excuseAll lets all units stand still for d.
func (m *workMonitor) excuseAll(d time.Duration) {
	m.mu.Lock()
	defer m.mu.Unlock()
	for _, p := range m.units {
		p.excusedUntil = time.Now().Add(d)
	}
}

// allowFailover gives the units of a crashed replica the time that the guarantees allow.
func (m *workMonitor) allowFailover(crashed *serviceReplica) {
	m.mu.Lock()
	defer m.mu.Unlock()
	lease := crashed.node.Lease()
	for unit, p := range m.units {
		switch {
		case unit == lockUnit: // each replica holds it or waits for it
			p.excusedUntil = time.Now().Add(2 * lease)
		case unit == jobUnit, p.replica == crashed: // any replica may just have claimed the job
			p.due = time.Now()
			p.excusedUntil = time.Now().Add(lease)
		}
	}
}

// A workCall is one call of a program's function.
type workCall struct {
	monitor *workMonitor
	replica *serviceReplica
	unit    workUnit
}

func (m *workMonitor) begin(r *serviceReplica, unit workUnit) workCall {
	call := workCall{m, r, unit}
	call.update(func(p *unitProgress) {
		if p.revoked && p.replica == r && m.disturbance != nil {
			m.failf("%s was interrupted on %s, and did not move", unit, r.node.PID())
		}
		p.replica = r
		p.revoked = false
	})
	return call
}

// progress records a step, and that the next one is due after interval.
func (c workCall) progress(interval time.Duration) {
	m := c.monitor
	c.update(func(p *unitProgress) {
		delay := min(time.Since(p.due), time.Since(p.excusedUntil))
		p.lastStep = time.Now()
		p.due = time.Now().Add(interval)
		if m.disturbance == nil {
			return
		}

		if delay > m.worstDelay {
			m.worstDelay = delay
			m.worstUnit = c.unit
		}
		if delay > m.disturbance.maxDelay {
			m.failf("%s is %v late on %s, want at most %v", c.unit, delay, c.replica.node.PID(), m.disturbance.maxDelay)
		}
	})
}

// end records that the call, whose context is ctx, returns err.
func (c workCall) end(ctx context.Context, err error) {
	m := c.monitor
	c.update(func(p *unitProgress) {
		if c.unit.isPartition() && time.Now().Before(p.due) {
			p.due = time.Now() // its next holder polls at once
		}
		if m.disturbance == nil {
			return
		}

		pid := c.replica.node.PID()
		switch held := fabric.Held(ctx); {
		case m.disturbance.endsLeases && (ctx.Err() != nil || errors.Is(err, fabric.ErrLost)):
		case held.Err() != nil:
			m.failf("%s was told to stop now on %s: %v", c.unit, pid, context.Cause(held))
		case c.replica.ctx.Err() != nil: // it was stopped on purpose
		case err != nil && !errors.Is(err, errBrokenUnit):
			m.failf("%s failed on %s: %v", c.unit, pid, err)
		case ctx.Err() != nil && c.unit.isPartition() && m.disturbance.rebalances:
			p.revoked = true
		case ctx.Err() != nil:
			m.failf("%s was asked to finish on %s: %v", c.unit, pid, context.Cause(ctx))
		}
	})
}

// update calls f under the monitor's lock. It ignores the calls of a crashed replica, which a real
// crash would have ended.
func (c workCall) update(f func(*unitProgress)) {
	c.monitor.mu.Lock()
	defer c.monitor.mu.Unlock()
	if !c.replica.crashed.Load() {
		f(c.monitor.units[c.unit])
	}
}
