package election

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/natsfabric/natsfabric/fabric"
	"github.com/natsfabric/natsfabric/internal/lease"
)

// A Schedule says when a job is due. Next returns the first time after the given one, or the zero
// time if there is none. The schedules of the common cron libraries have this method. With
// github.com/netresearch/go-cron, cron.ParseStandard("55 23 * * *") makes a daily one.
//
// The given time is in UTC on every host. So a schedule that has no time zone of its own, such as
// that of "0 3 * * *", is in UTC, too. With most cron libraries, you choose another one like this:
// "CRON_TZ=Europe/Berlin 0 3 * * *".
type Schedule interface {
	Next(time.Time) time.Time
}

// Each does a job at each time of a schedule, until ctx or the node ends. If several processes call
// it, one of them does the job. If that process ends between two times, another does the job at the next time.
// If it ends in the middle of the job, the next leader begins the job again at once: see
// [MaxAttempts] and [Step]. The job never runs twice at the same time. Once it is done for a time of the
// schedule, it is not repeated for that time. If several times pass while the job runs, it is done once for all of
// them. If they pass while there is no process, the same holds for those within the last Config.MaxLate. Earlier ones
// are missed, and a run says so.
//
// The schedule begins when Each is first called. If a process comes with another schedule, that one counts from then
// on. The schedule follows the server's clock, so the clocks of
// the processes do not matter. If it is set back by more than a day, the schedule goes on from there.
// Give all processes the same schedule, in the same time zone.
//
// f gets the time for which the job is due. It ends as in [Election.Once]. An error of f is stored and logged, and Each
// goes on. After an error that wraps [ErrNotBegun], this process leaves the job to others for a minute.
//
// A process leads only when the job is due, and once when it begins to follow the schedule. If this node may not
// lead, the error of Each wraps [fabric.ErrPassive], [fabric.ErrNotCandidate] or
// [fabric.ErrPermission]. After other errors, Each logs a warning and tries again each second.
func (e *Election) Each(ctx context.Context, s Schedule, f func(ctx context.Context, t *Term, due time.Time) error) error {
	asks, stop, err := e.runRequests()
	if err != nil {
		return e.explain(err)
	}
	defer stop()
	p := plan{Schedule: s, first: true, since: time.Now()}
	for led := false; ; { // this node has led, so its permissions were right
		p.late = max(e.cfg.MaxLate, time.Since(p.since))
		next, err := e.follow(ctx, &p, f, &led)
		is := func(target error) bool { return errors.Is(err, target) }
		switch {
		case ctx.Err() != nil:
			return context.Cause(ctx)
		case is(ErrNoTime), is(fabric.ErrPassive), is(fabric.ErrNotCandidate), is(fabric.ErrClosed), !led && is(fabric.ErrPermission):
			return err
		case err != nil && !is(errIdle) && e.node.Context().Err() == nil:
			e.cfg.Logger.Warn("schedule not followed: trying again", "election", e.cfg.Name, "pid", e.node.PID(), "err", err)
			next = time.Now().Add(time.Second)
		}
		select {
		case <-time.After(time.Until(next)):
			p.asked = nil
		case after := <-asks:
			p.asked = &after
		case <-ctx.Done():
			return context.Cause(ctx)
		case <-e.node.Context().Done():
			return context.Cause(e.node.Context())
		}
	}
}

// follow does the job if it is due, and returns when to look again.
func (e *Election) follow(
	ctx context.Context, p *plan, f func(ctx context.Context, t *Term, due time.Time) error, led *bool,
) (next time.Time, err error) {
	campaign, stop := context.WithCancelCause(ctx)
	defer stop(nil)
	ifDue := e.jobPolicy(func() time.Duration {
		wait, err := e.idle(campaign, *p)
		if wait == 0 && err == nil {
			return 0
		}
		next, p.first = time.Now().Add(wait), p.first && err != nil
		stop(cmp.Or(err, errIdle))
		return lookAgain
	})
	err = e.leadBy(campaign, ifDue, func(ctx context.Context, t *Term) error {
		*led = true
		run, due, err := t.beginNext(ctx, nameOf(f), *p)
		next = time.Now().Add(run.wait) // there may be several terms: the last one counts
		if errors.Is(err, ErrNameTaken) {
			e.cfg.Logger.Error("this job is not done: give it a name of its own", "election", e.cfg.Name, "pid", e.node.PID(), "err", err)
			err = nil
		}
		if p.first = p.first && err != nil; !due || err != nil {
			return err
		}
		result := f(ctx, t, firstSet(run.Due, run.Began))
		if _, err = t.finish(ctx, result); err == errBrokenOff {
			return fmt.Errorf("job interrupted: %v", result) // only the text: f's errors do not end the schedule
		}
		if result != nil {
			e.cfg.Logger.Warn("job failed", "election", e.cfg.Name, "pid", e.node.PID(), "err", result)
		}
		if errors.Is(result, ErrNotBegun) {
			next = time.Now().Add(leaveToOthers)
		}
		return err
	})
	return next, err
}

// ErrNoTime: a schedule has no further time.
var ErrNoTime = errors.New("election: the schedule has ended")

// errIdle ends a campaign because nothing is due.
var errIdle = errors.New("election: nothing is due")

const (
	// lookAgain is the longest time that a process waits for the next time of a schedule before it
	// reads the server's clock again.
	lookAgain = 10 * time.Minute
	// leaveToOthers is how long a process that could not begin the job does not try again.
	leaveToOthers = time.Minute
)

// A plan is a schedule as one process follows it.
type plan struct {
	Schedule
	first bool          // the process has just come, and may have another schedule than those before it
	late  time.Duration // how long after its time a job may begin
	since time.Time     // when the process came, on its own clock
	asked *time.Time    // the beginning of the run after which AskRun wants another one; nil if nobody asks
}

// BeginNext is [Term.Begin] for a job with a schedule, as [Election.Each] does it. If due is false,
// [Run.Wait] returns how long to wait before the next call. BeginNext does not notice that the schedule was changed.
func (t *Term) BeginNext(ctx context.Context, s Schedule) (run Run, due bool, err error) {
	return t.beginNext(ctx, "", plan{Schedule: s, late: t.e.cfg.MaxLate})
}

func (t *Term) beginNext(ctx context.Context, function string, p plan) (run Run, due bool, err error) {
	return t.begin(ctx, call{function: function, came: firstSet(p.since, time.Now()), follows: true, decide: func(d *diary, now time.Time) (Run, bool, error) {
		return d.scheduled(now, p)
	}})
}

// idle returns how long nothing will be due, or 0 if a leader has to look. This node need not lead. So a run may be
// missing in what idle reads, but then that run's time seems to be due. The error is one that a leader would meet, too.
func (e *Election) idle(ctx context.Context, p plan) (time.Duration, error) {
	d, now, err := e.look(ctx)
	if _, foreign := errors.AsType[*lease.ForeignError](err); foreign {
		return 0, err
	}
	if errors.Is(err, ErrForeign) {
		return 0, &lease.ForeignError{Key: lease.KeyEntry(e.cfg.Name, lease.Runs)}
	}
	if err != nil || d.Since.IsZero() || d.abandoned() != nil {
		return 0, nil
	}
	if v := e.visit(call{came: p.since, follows: true}, now); d.unknown(v) || d.rival(v, now) && d.newRival(v.command) {
		return 0, nil
	}
	run, due, err := d.scheduled(now, p)
	if due || d.changed || errors.Is(err, ErrNoTime) {
		return 0, nil
	}
	return run.wait, err
}

// Wait returns how long to wait before the next call of BeginNext, if nothing was due.
func (r Run) Wait() time.Duration { return r.wait }

// scheduled decides whether a job is due at now, and notes what was missed. It does no I/O.
func (d *diary) scheduled(now time.Time, p plan) (run Run, due bool, err error) {
	if d.Since.IsZero() {
		d.Since, d.changed = now, true
	}
	intime := now.Add(-p.late) // what was due before is missed
	free := time.Time{}        // when the last run has ended
	var began time.Time        // when it began
	if last := d.last(); last != nil {
		free, began = last.Ended, last.Began
		if last.Ended.IsZero() && !last.spent() {
			seen := newest(last.Due, last.Began, last.Interrupted)
			if next := p.Next(seen.UTC()); !seen.Before(intime) || next.IsZero() || next.After(now) {
				d.Next = p.Next(now.UTC())
				return last.again(now), true, nil
			}
			last.Ended, last.Failure, d.changed, d.news = now, "its process ended in the middle, and none came in time to go on", true, true
		}
	}
	next, err := d.next(p)
	if p.first && err == nil && !next.Equal(d.Next) {
		if d.Next.After(began) { // the schedule was changed; a run of RunNow can leave an older Next behind
			d.Since = now
			next, err = d.next(p)
		}
		d.Next, d.changed = next, true
	}
	if err != nil {
		return run, false, err
	}
	if missed := next; next.Before(intime) && free.Before(intime) {
		if next = p.Next(intime.UTC()); next.IsZero() || next.After(now) {
			d.Runs = append(d.Runs, Run{Due: missed, Began: now, Ended: now, Failure: "missed: no process was there in time"})
			d.changed, d.news = true, true
			if next, err = d.next(p); err != nil {
				return run, false, err
			}
			d.Next = next
		}
	}
	if next.After(now) && p.asked != nil && p.asked.Equal(began) {
		d.Next = p.Next(now.UTC())
		return d.manual(now), true, nil
	}
	if next.After(now) {
		return Run{wait: min(next.Sub(now), lookAgain)}, false, nil
	}
	d.Next = p.Next(now.UTC())
	return Run{Began: now, Due: next, Attempt: 1}, true, nil
}

// next returns the first time of the schedule that no run stands for. A run stands for all times before it began.
func (d *diary) next(s Schedule) (time.Time, error) {
	after := d.Since
	if last := d.last(); last != nil {
		after = newest(after, last.Due, last.Began)
	}
	next := s.Next(after.UTC())
	switch {
	case next.IsZero():
		return next, ErrNoTime
	case !next.After(after):
		return next, fmt.Errorf("%w: Next(%v) is %v", ErrConfig, after, next)
	}
	return next, nil
}

func newest(times ...time.Time) time.Time { return slices.MaxFunc(times, time.Time.Compare) }
