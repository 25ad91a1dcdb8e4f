package work

import (
	"context"
	"fmt"
	"log/slog"
	"maps"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/natsfabric/natsfabric/internal/base/wake"
)

// A Kind says what a piece of work runs under. The values are stored.
type Kind string

const (
	Election Kind = "election" // a leader's function or a job
	Lock     Kind = "lock"
	Group    Kind = "group" // a callback of a balance group, or a consumer's handler
)

// An ID names a piece of work in logs and reports. Several pieces may share one, such as the
// handlers of a consumer group.
type ID struct {
	Kind     Kind
	Name     string
	Callback string // such as "OnAssign"; empty for other work
}

// An Overdue is a piece of work that should have returned.
type Overdue struct {
	ID
	// Hung is set if the work has outlived "stop now", so that it may run beside its successor.
	// Otherwise it still has its lease, and only keeps others waiting.
	Hung bool
}

// String describes the work in a sentence.
func (o Overdue) String() string {
	subject := fmt.Sprintf("the work for %s %q", o.Kind, o.Name)
	if o.Callback != "" {
		subject = fmt.Sprintf("%s of %s %q", o.Callback, o.Kind, o.Name)
	}

	switch {
	case o.Hung:
		return subject + " was told to stop, and is still running"
	case o.Callback != "":
		return subject + " has not returned in time"
	}
	return subject + " was asked to finish, and has not finished in time"
}

// A Watchdog logs and lists the overdue work of one node. It is safe for concurrent use.
type Watchdog struct {
	log           *slog.Logger
	finishTimeout time.Duration
	changed       wake.Signal

	mu      sync.Mutex      // guards overdue; it may be taken while a Timer's lock is held
	overdue map[Overdue]int // counts the timers that report each entry
}

// NewWatchdog returns a Watchdog that gives all work at least finishTimeout to finish.
func NewWatchdog(log *slog.Logger, finishTimeout time.Duration) *Watchdog {
	return &Watchdog{log: log, finishTimeout: finishTimeout, changed: wake.NewSignal(), overdue: map[Overdue]int{}}
}

// Overdue returns the overdue work in a stable order, with hung work first.
func (d *Watchdog) Overdue() []Overdue {
	d.mu.Lock()
	defer d.mu.Unlock()
	return slices.SortedFunc(maps.Keys(d.overdue), func(a, b Overdue) int {
		switch {
		case a.Hung == b.Hung:
			return strings.Compare(a.String(), b.String())
		case a.Hung:
			return -1
		}
		return 1
	})
}

// Changed receives when the result of Overdue may have changed. It is for one reader.
func (d *Watchdog) Changed() <-chan struct{} { return d.changed }

// add lists o, and reports whether it is new.
func (d *Watchdog) add(o Overdue) bool {
	d.mu.Lock()
	defer d.mu.Unlock()
	d.overdue[o]++
	d.changed.Set()
	return d.overdue[o] == 1
}

func (d *Watchdog) remove(o Overdue) {
	d.mu.Lock()
	defer d.mu.Unlock()
	d.overdue[o]--
	if d.overdue[o] == 0 {
		delete(d.overdue, o)
	}
	d.changed.Set()
}

func (d *Watchdog) logOverdue(o Overdue, limit time.Duration) {
	const advice = "; if it does not return, restart this process"
	if o.Hung {
		d.log.Error(o.String()+", perhaps beside its successor"+advice, string(o.Kind), o.Name, "after", limit)
		return
	}
	d.log.Warn(o.String()+advice, string(o.Kind), o.Name, "after", limit)
}

type untimedKey struct{}

// Untimed returns a context for which [Watchdog.Start] does nothing. It is for code of this module
// that takes a lock or joins a group, and times the user's part of the work itself.
func Untimed(ctx context.Context) context.Context { return context.WithValue(ctx, untimedKey{}, true) }

// IsUntimed reports whether ctx comes from [Untimed].
func IsUntimed(ctx context.Context) bool { return ctx.Value(untimedKey{}) != nil }
