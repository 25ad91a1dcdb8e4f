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
//
// Processes compare their schedules, so that only one applies to a job. If a Schedule has a String method,
// they compare its result, which should have up to 256 bytes, and package status shows it. Otherwise they compare
// a checksum of the results of Next for some hundred times in 2024. So a schedule that adds random jitter
// needs a String method.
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
// The schedule begins when Each is first called, and follows the server's clock, so the clocks of the processes do
// not matter. If that clock is set back by more than a day, the schedule continues from there.
//
// Give all processes the same schedule, in the same time zone. If they differ, the schedule of the process that
// called Each last applies from then on. The other processes stand by: they resume interrupted runs, and one of their
// schedules takes effect when the last process with the applied schedule has gone. Package status
// reports a disagreement that lasts. Releases before 0.4.0 do not stand by.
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
	p := plan{Schedule: s, id: scheduleID(s), first: true, since: time.Now()}
	p.followed = e.followedCheck(ctx, p.id)
	defer e.announceFollower(ctx, p.id)()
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
	// standbyInterval is how often a process with another schedule checks whether the one in effect still has a follower.
	standbyInterval = 30 * time.Second
)

// A plan is a schedule as one process follows it.
type plan struct {
	Schedule
	id string // identifies the schedule; empty for BeginNext, which does not compare schedules
	// followed reports whether a running process follows the schedule with this ID. It reads the bucket.
	followed func(id string) bool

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

// selectSchedule decides whose schedule is in effect, and reports whether it is that of p. A process that has just
// started brings its schedule into effect, because that is how a schedule is changed. Any other process does so only
// if the schedule in effect has no follower left.
func (d *diary) selectSchedule(now time.Time, p plan) (own bool) {
	switch {
	case p.id == "" || p.id == d.Schedule:
		return true
	case d.Schedule == "": // a new job, or a record of an older release: scheduled compares Next instead
		d.changed = d.changed || p.first
	case p.first:
		d.Inherited, d.changed = time.Time{}, true
		if next, err := d.next(p); err != nil || !next.Equal(d.Next) {
			d.Since = now
		}
	case p.followed(d.Schedule):
		return false
	default:
		// The process may have woken up for a time of its own schedule, which has then just passed.
		d.Since, d.Inherited, d.changed = newest(d.Since, now.Add(-standbyInterval)), time.Time{}, true
		if next, err := d.next(p); !d.Next.IsZero() && (err != nil || d.Next.Before(next)) {
			d.Inherited = d.Next
		} else {
			d.Next = next
		}
	}
	d.Schedule = p.id
	return true
}

// standBy is scheduled for a process whose schedule is not in effect. It starts only a run that AskRun asks for. It
// checks again just after the next time, so that it is a candidate while the job runs.
func (d *diary) standBy(now time.Time, p plan, lastBegan time.Time) (run Run, due bool) {
	if d.Next.After(now) && p.asked != nil && p.asked.Equal(lastBegan) {
		return d.manual(now), true
	}
	if d.Next.After(now) {
		return Run{wait: min(d.Next.Sub(now)+time.Second, standbyInterval)}, false
	}
	return Run{wait: min(now.Sub(d.Next)+time.Second, standbyInterval)}, false
}

// scheduled decides whether a job is due at now, and notes what was missed. Only p.followed does I/O.
func (d *diary) scheduled(now time.Time, p plan) (run Run, due bool, err error) {
	if d.Since.IsZero() {
		d.Since, d.changed = now, true
	}
	own := d.selectSchedule(now, p)
	intime := now.Add(-p.late) // what was due before is missed
	free := time.Time{}        // when the last run has ended
	var began time.Time        // when it began
	if last := d.last(); last != nil {
		free, began = last.Ended, last.Began
		if d.Resumable() {
			seen := newest(last.Due, last.Began, last.Interrupted)
			if next := p.Next(seen.UTC()); !seen.Before(intime) || next.IsZero() || next.After(now) {
				run = last.again(now)
				if own {
					d.Next = p.Next(newest(d.Since, run.covers()).UTC())
				}
				return run, true, nil
			}
			last.Ended, last.Failure, d.changed, d.news = now, "its process ended in the middle, and none came in time to go on", true, true
		}
	}
	if !own {
		run, due = d.standBy(now, p, began)
		return run, due, nil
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

// covers returns the time up to which r counts for all times of the schedule. That is when its first attempt began: a
// resumed run skips the finished steps, so it cannot count for a time that has passed since. A manual run counts from
// its own start, because it may continue a job that failed days ago.
func (r Run) covers() time.Time {
	if r.Manual {
		return newest(r.Due, r.Began)
	}
	return newest(r.Due, r.First())
}

// next returns the first time of the schedule that no run covers.
func (d *diary) next(s Schedule) (time.Time, error) {
	var covered time.Time
	if last := d.last(); last != nil {
		covered = last.covers()
	}
	if d.Inherited.After(covered) {
		return d.Inherited, nil
	}
	after := newest(d.Since, covered)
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
