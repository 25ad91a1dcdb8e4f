package election

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"os"
	"reflect"
	"runtime"
	"slices"
	"strings"
	"time"

	"github.com/natsfabric/natsfabric/fabric"
	"github.com/natsfabric/natsfabric/internal/lease"
	"github.com/natsfabric/natsfabric/internal/pause"
)

// A Run is one attempt of an election's leader to do a job. Its times are those of the server's
// clock.
type Run struct {
	PID   fabric.PID `json:"pid"`
	Host  string     `json:"host,omitempty"`
	Began time.Time  `json:"began"`
	// Ended is zero while the job runs. It stays zero if the job's process ended in the middle.
	Ended time.Time `json:"ended,omitzero"`
	// Interrupted is when the process stopped the job in the middle because it was told to end. It is zero if
	// the process crashed or lost its lease.
	Interrupted time.Time `json:"interrupted,omitzero"`
	// Failure is the text of the error that the job returned. If a job with a schedule was begun too
	// often or not in time, Failure says so.
	Failure string `json:"failure,omitempty"`
	// Attempt is 1, or higher if the processes of earlier attempts ended in the middle. A run that was
	// interrupted does not count as an attempt. Attempts count from the last finished [Step]. Attempt is 0 if no process
	// began the job in time.
	Attempt int `json:"attempt"`
	// Command is [Config].Command, or the name of the function that did the job.
	Command string `json:"command,omitempty"`
	// By names the process for people: by its PID if somebody chose that, or else by its host.
	By string `json:"by,omitempty"`
	// Due is the time of the schedule that the run is for. Without a schedule, it is the time of the call that began the job.
	Due time.Time `json:"due,omitzero"`
	// Continues is zero, or the beginning of the run whose job this one goes on with: see [Run.First].
	Continues time.Time `json:"continues,omitzero"`
	// Manual: a person has asked for the run. See [Election.RunNow].
	Manual bool `json:"manual,omitempty"`

	wait time.Duration // until the next time of the schedule, if nothing is due
}

const (
	// MaxAttempts is how often a job is begun if its process crashes or loses its lease in the middle each
	// time. There is a limit because the job itself may be the reason. If the process is told to end, for
	// example for an update, that is no attempt.
	MaxAttempts = 3
	// maxStoredRuns is how many are kept.
	maxStoredRuns = 10
	// minResultTimeout is the least time for storing the end of a job. Three servers that have lost their leader
	// store nothing for up to 8 s.
	minResultTimeout = 15 * time.Second
	// maxResultTimeout is the longest time for that.
	maxResultTimeout = time.Hour
	// interruptTimeout is how long it may take to store that a job was interrupted. Meanwhile nobody else leads.
	interruptTimeout = 2 * time.Second
	// maxTextBytes bounds the text of an error or a command in a run, in bytes.
	maxTextBytes = 256
	// maxClockSkew is how far the clocks of servers may differ. If a run seems to have begun further in the future,
	// the server's clock was wrong then, or is wrong now.
	maxClockSkew = 24 * time.Hour
)

// First returns when the first attempt of the run's job began. That time identifies the job over all its attempts.
func (r Run) First() time.Time { return firstNonZero(r.Continues, r.Began) }

// dueAt returns the time from which the period of r's job counts. Release 0.2.0 stored no Due without a schedule.
func (r Run) dueAt() time.Time {
	if r.Manual {
		return r.Due
	}
	return firstNonZero(r.Due, r.Began)
}

func firstNonZero(a, b time.Time) time.Time {
	if a.IsZero() {
		return b
	}
	return a
}

func (r Run) isSameRun(o Run) bool { return r.PID == o.PID && r.Began.Equal(o.Began) }

// resumeAt returns the run that goes on at now with the job of r, which has not ended.
func (r Run) resumeAt(now time.Time) Run {
	run := Run{Began: now, Due: r.dueAt(), Continues: r.First(), Manual: r.Manual, Attempt: r.Attempt}
	if r.Interrupted.IsZero() {
		run.Attempt++
	}
	return run
}

// outOfAttempts reports whether r was the last attempt, and its process ended in the middle.
func (r Run) outOfAttempts() bool {
	return r.Ended.IsZero() && r.Interrupted.IsZero() && r.Attempt >= MaxAttempts
}

func (r Run) givenUpError() error {
	return fmt.Errorf("%w after %d attempts: %s on %s began the last one at %s",
		ErrGivenUp, r.Attempt, r.PID, r.Host, r.Began.Format(time.RFC3339))
}

// Result says in a word or two how r went: "ok", "failed", "interrupted", "missed" or "given up". If r has not ended,
// the result is "crashed", or "given up" in the last attempt: that holds only if its process no longer leads.
func (r Run) Result() string {
	switch {
	case r.outOfAttempts():
		return "given up"
	case !r.Interrupted.IsZero() && r.Ended.IsZero():
		return "interrupted"
	case r.Ended.IsZero():
		return "crashed"
	case r.Attempt == 0:
		return "missed"
	case r.Failure != "":
		return "failed"
	}
	return "ok"
}

// Run returns the run that this term has begun last, or the zero Run if it does no job.
func (t *Term) Run() Run {
	t.mu.Lock()
	defer t.mu.Unlock()
	return t.run
}

// jobPolicy returns how to campaign for a job. delay is called whenever nobody leads; it may be nil.
func (e *Election) jobPolicy(delay func() time.Duration) lease.Policy {
	return lease.Policy{Delay: delay, Job: &lease.JobReport{By: e.callerName()}}
}

// funcName returns the name of a function.
func funcName(f any) string { return runtime.FuncForPC(reflect.ValueOf(f).Pointer()).Name() }

// peekJobRecord reads the diary and the server's clock. This node need not lead, so the diary may be old.
func (e *Election) peekJobRecord(ctx context.Context) (rec jobRecord, now time.Time, err error) {
	value, err := e.host.Session.Entry(ctx, lease.KeyEntry(e.cfg.Name, lease.Runs))
	if err == nil {
		rec, err = e.parseJobRecord(value)
	}
	if err == nil {
		now, err = e.host.Session.Bucket().Clock(ctx)
	}
	if err == nil {
		rec.clampFutureTimes(now)
	}
	return rec, now, err
}

// A dueFunc returns the run that is due at now. It may change the diary.
type dueFunc func(d *jobRecord, now time.Time) (run Run, due bool, err error)

// A runRequest is a process that wants a job to be done.
type runRequest struct {
	decide          dueFunc
	function        string    // does the job, if there is no Config.Command
	calledAt        time.Time // when the process called, or began to follow the schedule, on this host's clock
	followsSchedule bool      // the process follows a schedule
	oneOff          bool      // the process is not one of the hosts that do the job
}

// beginRun stores the run that c finds due, and the other changes that c makes to the diary.
func (t *Term) beginRun(ctx context.Context, req runRequest) (run Run, due bool, err error) {
	rec, now, err := t.readJobRecord(ctx)
	if err != nil {
		return run, false, err
	}
	log := t.e.cfg.Logger.With("election", t.e.cfg.Name, "pid", t.e.node.PID())
	if rec.clampFutureTimes(now) {
		log.Warn("the server's clock was set back: runs from later than now count as begun now", "now", now)
	}
	if last := rec.unmarkedAbandonedRun(); last != nil {
		last.Failure, rec.changed, rec.reportLast = fmt.Sprintf("given up after %d attempts", last.Attempt), true, true
		log.Warn("job skipped until its next time", "err", last.givenUpError())
	}
	run, due, refused := req.decide(&rec, now)
	info := t.e.describeCaller(req, now)
	switch {
	case due || refused != nil:
	case rec.isNameClash(info, now):
		refused = rec.lastRegularRun().nameTakenError()
		if rec.isNewRival(info.command) {
			rec.Rivals, rec.changed = append(rec.Rivals, info.command), true
		}
	case rec.isUnexplainedChange(info):
		log.Error("not run: this host has done the job of this period with another command; "+
			"if this is no update, give the job a name of its own", "command", info.command, "done", rec.lastRegularRun().Command)
	}
	if !req.oneOff {
		rec.recordCaller(info, now)
	}
	if due {
		run.PID, run.By, run.Command = t.e.node.PID(), info.name, cmp.Or(info.command, req.function)
		run.Host, _ = os.Hostname() // empty if it is unknown
		rec.Runs, rec.Rivals, rec.BeforeClamp = append(rec.Runs, run), nil, nil
	}
	if due || rec.changed {
		err = t.writeJobRecord(ctx, rec)
	}
	if err == nil && due {
		t.steps = nil
		t.setRun(run)
	} else if err == nil && rec.reportLast {
		t.grant.Report(reportOf(*rec.lastRun()))
	}
	return run, due && err == nil, cmp.Or(refused, err)
}

// setRun remembers run as the term's own, and has the history tell of it when the term ends.
func (t *Term) setRun(run Run) {
	t.mu.Lock()
	t.run = run
	t.mu.Unlock()
	if run.outOfAttempts() { // only the next leader gives the job up
		run.Attempt = 1
	}
	t.grant.Report(reportOf(run))
}

func reportOf(r Run) lease.JobReport {
	report := lease.JobReport{By: cmp.Or(r.By, r.Host), Result: r.Result()}
	if r.Attempt > 0 && !r.outOfAttempts() {
		report.Failure = r.Failure
	}
	if !r.Ended.IsZero() {
		report.TookMS = r.Ended.Sub(r.Began).Milliseconds()
	}
	return report
}

// End stores that run has ended, and with which error. run is the one that Begin returned. Call End
// before the term is given up. Otherwise the next leader begins the job anew. If the error wraps [ErrNotBegun], the next
// leader does so, too.
func (t *Term) End(ctx context.Context, run Run, result error) (Run, error) {
	run, err := t.updateRun(ctx, run, func(rec *jobRecord, run *Run, now time.Time) {
		if result != nil {
			text := cmp.Or(result.Error(), "an error without a text")
			run.Failure = strings.ToValidUTF8(text[:min(len(text), maxTextBytes)], "?")
		} else {
			rec.Success = now
			t.logUnusedSteps()
		}
		if errors.Is(result, ErrNotBegun) {
			run.Interrupted = now
		} else {
			run.Ended = now
		}
	})
	if err == nil && result == nil { // in this order, because a crash in between must not repeat finished steps
		t.deleteProgress(ctx, run)
	}
	return run, err
}

// Interrupt stores that the job of run was stopped in the middle, because this process was told to end. The next
// leader begins the job anew, and run does not count as an attempt. run is the one that Begin returned. Call
// Interrupt before the term is given up.
func (t *Term) Interrupt(ctx context.Context, run Run) (Run, error) {
	return t.updateRun(ctx, run, func(_ *jobRecord, run *Run, now time.Time) { run.Interrupted = now })
}

// updateRun has change write how run went, at the server's time, and stores run.
func (t *Term) updateRun(ctx context.Context, run Run, change func(rec *jobRecord, run *Run, now time.Time)) (Run, error) {
	rec, now, err := t.readJobRecord(ctx)
	if err != nil {
		return run, err
	}
	if own := t.Run(); own.isSameRun(run) {
		run.Attempt = own.Attempt // a step may have been finished since
	}
	change(&rec, &run, now)
	rec.Runs = append(slices.DeleteFunc(rec.Runs, run.isSameRun), run)
	if err = t.writeJobRecord(ctx, rec); err == nil {
		t.setRun(run)
	}
	return run, err
}

// errBrokenOff: a job was stopped before it was done, and the next leader goes on with it.
var errInterrupted = errors.New("election: job broken off")

// finishRun stores how the term's run went. Its function has returned result under ctx.
func (t *Term) finishRun(ctx context.Context, result error) (Run, error) {
	run := t.Run()
	if result == nil || t.stopCause(ctx) == nil {
		ctx, cancel := t.resultContext(ctx)
		defer cancel()
		return t.End(ctx, run, result)
	}
	if t.grant.Valid() || !t.grant.Released() && errors.Is(context.Cause(t.ctx), ErrResigned) { // a term that is lost is an attempt
		ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), interruptTimeout)
		defer cancel()
		var err error
		if run, err = t.Interrupt(ctx, run); err != nil {
			t.e.cfg.Logger.Warn("a job that was interrupted counts as an attempt", "election", t.e.cfg.Name, "pid", t.e.node.PID(), "err", err)
		}
	}
	return run, errInterrupted
}

// stopCause returns why the work under ctx must stop, or nil. It reads the clock, because the process may have been paused.
func (t *Term) stopCause(ctx context.Context) error {
	if !t.e.cfg.HoldOnSuspend && !t.Valid() {
		<-t.ctx.Done()
	}
	return cmp.Or(context.Cause(ctx), context.Cause(t.ctx))
}

// resultContext returns the context for storing that work is done. If the server is away at that moment, the lease may run
// out, and ctx with it. But without the record, the work would be done again. So the returned context lasts for a lease,
// and then for as long as the caller of Once or Each waits.
func (t *Term) resultContext(ctx context.Context) (context.Context, context.CancelFunc) {
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), maxResultTimeout)
	go func() {
		if pause.For(ctx, max(minResultTimeout, t.e.node.Lease())) == nil && t.leadCtx != nil {
			select {
			case <-t.leadCtx.Done():
			case <-t.e.host.Session.Leaving().Done():
			case <-ctx.Done():
			}
		}
		cancel()
	}()
	return ctx, cancel
}

// Job returns what the leaders of this election have written down about the job that they do. It works on a passive
// node as well. If there is no job, Runs is empty.
func (e *Election) Job(ctx context.Context) (Job, error) {
	value, err := e.host.Session.Entry(ctx, lease.KeyEntry(e.cfg.Name, lease.Runs))
	if err != nil {
		return Job{}, fmt.Errorf("election %s: read the runs: %w", e.cfg.Name, err)
	}
	rec, err := e.parseJobRecord(value)
	return rec.Job, err
}

// Runs returns the last runs of the job, the newest last: see [Election.Job].
func (e *Election) Runs(ctx context.Context) ([]Run, error) {
	job, err := e.Job(ctx)
	return job.Runs, err
}
