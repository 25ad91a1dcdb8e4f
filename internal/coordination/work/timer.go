package work

import (
	"context"
	"sync"
	"time"
)

const (
	// StopTolerance is how long work may run beyond its grace period after "stop now".
	StopTolerance = 5 * time.Second
	// MinFinishTimeout is the least time that work may take after "please finish".
	MinFinishTimeout = 30 * time.Second
)

// Limits are the times that the user has configured for a piece of work.
type Limits struct {
	Grace  time.Duration // from "stop now" until a successor can start
	Finish time.Duration // from "please finish"
}

// A Timer reports one piece of work to its [Watchdog] if the work does not return in time after a
// request. It is safe for concurrent use, and a nil Timer does nothing.
type Timer struct {
	watchdog *Watchdog
	id       ID
	unfollow []func() bool

	mu           sync.Mutex // guards the fields below
	finish, stop countdown
	pauses       int
	reported     *Overdue
}

// A countdown times the response to one of the two requests.
type countdown struct {
	limit     time.Duration
	requested bool
	timer     *time.Timer // nil before the request, and during a pause
	deadline  time.Time   // when timer fires
}

// Start returns the Timer of the work that gets its requests from ctx. The caller must call
// [Timer.End].
func (d *Watchdog) Start(ctx context.Context, id ID, limits Limits) *Timer {
	if IsUntimed(ctx) {
		return nil
	}

	t := &Timer{watchdog: d, id: id}
	t.finish.limit = max(MinFinishTimeout, d.finishTimeout, limits.Finish, limits.Grace)
	t.stop.limit = limits.Grace + StopTolerance

	t.unfollow = append(t.unfollow, context.AfterFunc(ctx, t.ExpectFinish))
	if held := heldIn(ctx); held != nil {
		t.unfollow = append(t.unfollow, context.AfterFunc(held, t.expectStop))
	}
	return t
}

// ExpectFinish starts the time to finish, for a request that does not come through the context
// that was passed to Start.
func (t *Timer) ExpectFinish() { t.update(func() { t.finish.requested = true }) }

func (t *Timer) expectStop() { t.update(func() { t.stop.requested = true }) }

// Pause withdraws the report, and stops timing until Resume, when the times start again from
// zero. It is for periods in which this module waits for NATS on the work's goroutine. Pauses may
// overlap.
func (t *Timer) Pause() { t.update(func() { t.pauses++ }) }

// Resume ends one pause.
func (t *Timer) Resume() { t.update(func() { t.pauses-- }) }

// End withdraws the report and stops timing permanently. It may be called repeatedly.
func (t *Timer) End() {
	if t == nil {
		return
	}
	for _, unfollow := range t.unfollow {
		unfollow()
	}
	t.Pause()
}

// update applies change under the lock, and then starts or stops the countdowns to match.
func (t *Timer) update(change func()) {
	if t == nil {
		return
	}
	t.mu.Lock()
	defer t.mu.Unlock()
	change()

	t.schedule(&t.finish)
	t.schedule(&t.stop)
	if t.pauses > 0 {
		t.withdrawReport()
	}
}

// schedule makes c run if it is requested and not paused. The caller holds t.mu.
func (t *Timer) schedule(c *countdown) {
	switch due := c.requested && t.pauses == 0; {
	case due && c.timer == nil:
		c.deadline = time.Now().Add(c.limit)
		c.timer = time.AfterFunc(c.limit, func() { t.expire(c) })
	case !due && c.timer != nil:
		c.timer.Stop()
		c.timer = nil
	}
}

// expire reports the work when the timer of c has fired.
func (t *Timer) expire(c *countdown) {
	t.mu.Lock()
	interrupted := c.timer == nil || time.Now().Before(c.deadline) // by a pause, as the timer fired
	alreadyHung := t.reported != nil && t.reported.Hung
	if interrupted || alreadyHung {
		t.mu.Unlock()
		return
	}

	report := Overdue{ID: t.id, Hung: c == &t.stop}
	isNew := t.watchdog.add(report)
	t.withdrawReport()
	t.reported = &report
	t.mu.Unlock()

	if isNew { // without the lock, because the logger may block
		t.watchdog.logOverdue(report, c.limit)
	}
}

// withdrawReport removes the work from the watchdog's list. The caller holds t.mu.
func (t *Timer) withdrawReport() {
	if t.reported != nil {
		t.watchdog.remove(*t.reported)
		t.reported = nil
	}
}
