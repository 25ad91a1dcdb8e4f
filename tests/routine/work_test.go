package routine

import (
	"context"
	"fmt"
	"slices"
	"sync"
	"time"

	"github.com/natsfabric/natsfabric/balance"
	"github.com/natsfabric/natsfabric/election"
	"github.com/natsfabric/natsfabric/fabric"
	"github.com/natsfabric/natsfabric/internal/pause"
	"github.com/natsfabric/natsfabric/lock"
)

const (
	stepInterval = 500 * time.Millisecond
	jobInterval  = 2 * time.Second
)

// A work is a program that every replica runs until ctx ends. It passes each unit that it gets, such
// as a term or a partition, to hold.
type work func(ctx context.Context, r *replica, hold holdFunc) error

// A holdFunc runs body, which calls stepped whenever it has made progress.
type holdFunc func(ctx context.Context, unit int, body func(stepped func()) error) error

// stepUntilCanceled returns a body that repeats step, which a shutdown does not interrupt.
func stepUntilCanceled(ctx context.Context, step func(held context.Context) error) func(func()) error {
	return func(stepped func()) error {
		for ctx.Err() == nil {
			if err := step(fabric.Held(ctx)); err != nil {
				return err
			}
			stepped()
			pause.For(ctx, stepInterval)
		}
		return nil
	}
}

func lead(ctx context.Context, r *replica, hold holdFunc) error {
	e, err := election.New(r.node, election.Config{Name: "billing"})
	if err != nil {
		return err
	}
	return e.Lead(ctx, func(ctx context.Context, term *election.Term) error {
		return hold(ctx, 0, stepUntilCanceled(ctx, func(held context.Context) error {
			return term.Put(held, "cursor", []byte("next"))
		}))
	})
}

func runJob(ctx context.Context, r *replica, hold holdFunc) error {
	e, err := election.New(r.node, election.Config{Name: "backup"})
	if err != nil {
		return err
	}
	return e.Each(ctx, election.Every(jobInterval), func(ctx context.Context, _ *election.Term, _ time.Time) error {
		return hold(ctx, 0, func(stepped func()) error {
			stepped()
			return pause.For(fabric.Held(ctx), stepInterval)
		})
	})
}

// holdLock takes one lock again and again, so that the replicas have it in turn.
func holdLock(ctx context.Context, r *replica, hold holdFunc) error {
	locks, err := lock.New(r.node, lock.Config{})
	for err == nil {
		err = locks.Do(ctx, "shipping", func(ctx context.Context, _ *lock.Lock) error {
			return hold(ctx, 0, func(stepped func()) error {
				stepped()
				return pause.For(fabric.Held(ctx), stepInterval)
			})
		})
	}
	return err
}

func runPartitions(ctx context.Context, r *replica, hold holdFunc) error {
	cfg := balance.Config{Group: "tenants", Partitions: partitions, Mode: balance.StrictIndex}
	return balance.Run(ctx, r.node, cfg, func(ctx context.Context, task *balance.Task) error {
		return hold(ctx, task.Index(), stepUntilCanceled(ctx, func(held context.Context) error {
			return task.Put(held, fmt.Sprint("cursor-", task.Index()), []byte("next"))
		}))
	})
}

// A workMonitor records who holds each unit of work, and how long it has stood still.
type workMonitor struct {
	mu        sync.Mutex // guards the fields below
	measuring bool
	units     map[unitKey]*unitState
	faults    []string
}

type unitKey struct {
	row  string
	unit int
}

type unitState struct {
	holders      []fabric.PID
	lastStep     time.Time
	longestPause time.Duration
}

// reporter returns the holdFunc for one row's work on replica r.
func (m *workMonitor) reporter(row string, r *replica) holdFunc {
	return func(ctx context.Context, unit int, body func(func()) error) error {
		key, pid := unitKey{row: row, unit: unit}, r.node.PID()
		m.update(key, func(u *unitState) {
			if len(u.holders) > 0 {
				m.faultf("%s got %v while %v held it", pid, key, u.holders)
			}
			u.holders = append(u.holders, pid)
		})

		err := body(func() { m.update(key, m.endPause) })

		m.update(key, func(u *unitState) {
			u.holders = slices.DeleteFunc(u.holders, func(holder fabric.PID) bool { return holder == pid })
			interrupted := context.Cause(fabric.Held(ctx))
			if m.measuring && !r.lost.Load() && (err != nil || interrupted != nil) {
				m.faultf("%v on %s ended with the error %v, and was interrupted by %v", key, pid, err, interrupted)
			}
		})
		return err
	}
}

// update calls change with m.mu held.
func (m *workMonitor) update(key unitKey, change func(*unitState)) {
	m.mu.Lock()
	defer m.mu.Unlock()
	if m.units == nil {
		m.units = map[unitKey]*unitState{}
	}
	if m.units[key] == nil {
		m.units[key] = &unitState{lastStep: time.Now()}
	}
	change(m.units[key])
}

// faultf and endPause need m.mu.
func (m *workMonitor) faultf(format string, args ...any) {
	m.faults = append(m.faults, time.Now().Format("04:05.000: ")+fmt.Sprintf(format, args...))
}

func (m *workMonitor) endPause(u *unitState) {
	if m.measuring {
		u.longestPause = max(u.longestPause, time.Since(u.lastStep))
	}
	u.lastStep = time.Now()
}

func (m *workMonitor) start() {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.measuring = true
}

// stop ends the measurement, and so counts the pause of a unit that has never resumed.
func (m *workMonitor) stop() {
	m.mu.Lock()
	defer m.mu.Unlock()
	for _, u := range m.units {
		m.endPause(u)
	}
	m.measuring = false
}

// checkWork compares the work with the column's cells.
func (s *system) checkWork(column column) {
	m := &s.monitor
	m.mu.Lock()
	defer m.mu.Unlock()
	for _, fault := range m.faults {
		s.t.Error(fault)
	}

	for _, row := range workRows {
		var longest time.Duration
		for key, u := range m.units {
			if key.row == row.name {
				longest = max(longest, u.longestPause)
			}
		}

		s.t.Logf("%s: the longest pause was %v", row.name, longest.Round(time.Millisecond))
		if longest == 0 {
			s.t.Errorf("%s: it never ran", row.name)
		}
		if limit := column.maxPause(row) + s.timeline.electionTime; longest > limit {
			s.t.Errorf("%s: it stood still for %v, want at most %v", row.name, longest, limit)
		}
	}
}
