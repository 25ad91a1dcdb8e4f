package routine

import (
	"context"
	"fmt"
	"slices"
	"strconv"
	"sync"
	"time"

	"github.com/natsfabric/natsfabric/fabric"
)

// A workMonitor records who holds each unit of work, what it has stored, and when it has advanced.
type workMonitor struct {
	mu       sync.Mutex // guards the fields below, and the units
	units    map[unitKey]*unitState
	faults   []string // what no event excuses
	failures []workFailure
}

type unitKey struct {
	row  string
	unit int
}

type unitState struct {
	holders []fabric.PID
	steps   []workStep // oldest first

	// The stored counter is between these two. They differ while the outcome of a write is unknown.
	confirmed, attempted int
}

type workStep struct {
	at        time.Time
	heldSince time.Time // by the replica that has made the step
	host      int
}

// A workFailure is an error or an interruption. It is excused only if the replica may have lost its
// lease.
type workFailure struct {
	at      time.Time
	replica *replica
	err     error
}

// A holding is one replica's time with a unit.
type holding struct {
	monitor *workMonitor
	replica *replica
	key     unitKey
	began   time.Time
	held    context.Context // see fabric.Held
}

// reporter returns the holdFunc for one row's work on replica r.
func (m *workMonitor) reporter(row string, r *replica) holdFunc {
	return func(ctx context.Context, unit int, body func(*holding)) {
		h := &holding{monitor: m, replica: r, key: unitKey{row: row, unit: unit}, began: time.Now(), held: fabric.Held(ctx)}
		pid := r.node.PID()
		m.update(h.key, func(u *unitState) {
			if len(u.holders) > 0 {
				m.faultf("%s got %v while %v held it", pid, h.key, u.holders)
			}
			u.holders = append(u.holders, pid)
		})

		body(h)

		m.update(h.key, func(u *unitState) {
			u.holders = slices.DeleteFunc(u.holders, func(holder fabric.PID) bool { return holder == pid })
		})
		if cause := context.Cause(h.held); cause != nil {
			h.fail(fmt.Errorf("interrupted: %w", cause))
		}
	}
}

// step records that the unit has advanced.
func (h *holding) step() {
	h.monitor.update(h.key, func(u *unitState) {
		u.steps = append(u.steps, workStep{at: time.Now(), heldSince: h.began, host: h.replica.host})
	})
}

func (h *holding) fail(err error) { h.monitor.noteFailure(h.replica, fmt.Errorf("%v: %w", h.key, err)) }

// readCounter is a step that checks that no confirmed write is lost.
func (h *holding) readCounter(c checkpoint) {
	var atLeast int
	h.monitor.update(h.key, func(u *unitState) { atLeast = u.confirmed })
	value, err := c.get(h.held)
	if err != nil {
		h.fail(err)
		return
	}

	got, _ := strconv.Atoi(string(value)) // 0 if nothing is stored
	h.monitor.update(h.key, func(u *unitState) {
		if got < atLeast || got > u.attempted {
			h.monitor.faultf("%s read the counter of %v as %q, want %d to %d", h.replica.node.PID(), h.key, value, atLeast, u.attempted)
		}
	})
	h.step()
}

// raiseCounter is a step that stores a value that no earlier write has had.
func (h *holding) raiseCounter(c checkpoint) {
	var next int
	h.monitor.update(h.key, func(u *unitState) {
		u.attempted++
		next = u.attempted
	})
	if err := c.put(h.held, []byte(strconv.Itoa(next))); err != nil {
		h.fail(err)
		return
	}

	h.monitor.update(h.key, func(u *unitState) { u.confirmed = max(u.confirmed, next) })
	h.step()
}

// update calls change with m.mu held.
func (m *workMonitor) update(key unitKey, change func(*unitState)) {
	m.mu.Lock()
	defer m.mu.Unlock()
	if m.units == nil {
		m.units = map[unitKey]*unitState{}
	}
	if m.units[key] == nil {
		m.units[key] = &unitState{}
	}
	change(m.units[key])
}

// faultf needs m.mu.
func (m *workMonitor) faultf(format string, args ...any) {
	m.faults = append(m.faults, time.Now().Format(timeFormat+": ")+fmt.Sprintf(format, args...))
}

func (m *workMonitor) noteFailure(r *replica, err error) {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.failures = append(m.failures, workFailure{at: time.Now(), replica: r, err: err})
}

// holds reports whether the process pid holds the only unit of a row.
func (m *workMonitor) holds(pid fabric.PID, row string) bool {
	m.mu.Lock()
	defer m.mu.Unlock()
	u := m.units[unitKey{row: row}]
	return u != nil && slices.Contains(u.holders, pid)
}

func (m *workMonitor) allSteppedSince(t time.Time) bool {
	m.mu.Lock()
	defer m.mu.Unlock()
	for _, u := range m.units {
		if len(u.steps) == 0 || u.steps[len(u.steps)-1].at.Before(t) {
			return false
		}
	}
	return true
}

// longestPauses returns the longest time between two steps of a unit, and the longest that one
// holder with a valid lease has needed for a step. Both leave out the excused periods.
func (u *unitState) longestPauses(tl *timeline, excused []period) (pause, stall time.Duration) {
	previous := tl.traffic.from
	for _, step := range u.steps {
		if !tl.traffic.contains(step.at) {
			continue
		}

		pause = max(pause, period{from: previous, to: step.at}.lengthWithout(excused...))
		if !tl.cutOffPeriod(step.host).contains(step.at) {
			held := period{from: later(previous, step.heldSince), to: step.at}
			stall = max(stall, held.lengthWithout(excused...))
		}
		previous = step.at
	}

	// The unit may never have resumed.
	return max(pause, period{from: previous, to: tl.traffic.to}.lengthWithout(excused...)), stall
}

// checkWork compares the work with the column's cells.
func (s *system) checkWork(column column) {
	m := &s.monitor
	m.mu.Lock()
	defer m.mu.Unlock()
	for _, fault := range m.faults {
		s.t.Error(fault)
	}
	for _, f := range m.failures {
		if !s.timeline.mayLoseLease(f.replica.host, f.at) {
			s.t.Errorf("%s: the work of %s failed: %v", f.at.Format(timeFormat), f.replica.node.PID(), f.err)
		}
	}

	for _, row := range workRows {
		s.checkProgress(row, column.maxPause(row.pauses))
	}
}

// checkProgress needs the monitor's mu.
func (s *system) checkProgress(row workRow, maxPause time.Duration) {
	excused, maxStall := s.timeline.outages, stallTimeout
	if row.name == streamLeaderRow {
		excused = s.timeline.outagesAnd(s.timeline.reconnecting)
		maxStall = streamPause
	}

	var longestPause, longestStall time.Duration
	for key, u := range s.monitor.units {
		if key.row == row.name {
			pause, stall := u.longestPauses(&s.timeline, excused)
			longestPause = max(longestPause, pause)
			longestStall = max(longestStall, stall)
		}
	}

	s.t.Logf("%s: the longest pause was %v, and under a valid lease %v", row.name,
		longestPause.Round(time.Millisecond), longestStall.Round(time.Millisecond))
	if longestPause == 0 {
		s.t.Errorf("%s: it never ran", row.name)
	}
	if longestPause > maxPause {
		s.t.Errorf("%s: it stood still for %v, want at most %v", row.name, longestPause, maxPause)
	}
	if longestStall > maxStall {
		s.t.Errorf("%s: a holder with a valid lease made no step for %v, want at most %v", row.name, longestStall, maxStall)
	}
}
