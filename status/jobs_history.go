package status

import (
	"fmt"
	"strings"
	"time"

	"github.com/natsfabric/natsfabric/election"
	"github.com/natsfabric/natsfabric/fabric"
	"github.com/natsfabric/natsfabric/internal/base/errtext"
	"github.com/natsfabric/natsfabric/internal/coordination/lease"
	"github.com/natsfabric/natsfabric/internal/coordination/record/electionrecord"
)

// JobRan is the kind of an event that says how a run of a job went. Its Reason is the [Result], or
// "skipped" if scheduled times were left out because they passed during a run.
const JobRan EventKind = "job"

// JobPaused and JobResumed are the kinds of the events of [election.Election.PauseJob] and
// [election.Election.ResumeJob]. A pause that ends by itself has no second event.
const (
	JobPaused  EventKind = "pause"
	JobResumed EventKind = "resume"
)

// resultOf returns the Reason of the event for r, or "" if r has no event.
func resultOf(r lease.JobReport) string {
	switch {
	case r.Skipped:
		return "skipped"
	case r.RetryInMS > 0:
		return string(Retrying)
	}
	return r.Result
}

// jobEvent returns the runs of the job name that ended between two records of its claim. isJob is false if
// the leader in now runs no job. There is no event for a run that has just started, or for a leader that
// found nothing due.
func jobEvent(name string, before, now lease.ClaimRecord) (events []Event, isJob bool) {
	add := func(r lease.ClaimRecord, report lease.JobReport) {
		events = append(events, Event{
			Type: JobRan, Name: name, PID: fabric.PID(r.PID), Incarnation: r.Inc, Term: r.Term, Host: report.By,
			Reason: resultOf(report), Text: jobText(name, report),
		})
	}
	open := before.Held() && now.Term == before.Term+1 // no record shows the end of the previous term
	switch {
	case open && now.LastJob == nil && before.Job != nil: // the claim was never released
		add(before, lease.JobReport{By: before.Job.By, Result: string(Crashed)})
	case now.LastJob == nil || resultOf(*now.LastJob) == "":
	case open: // the recorder has missed the end of the term
		add(before, *now.LastJob)
	case before.Term > 0 && now.Term > before.Term+1: // it has missed the whole term
		add(lease.ClaimRecord{Term: now.Term - 1}, *now.LastJob)
	}
	if now.Job != nil && !now.Held() && resultOf(*now.Job) != "" {
		add(now, *now.Job)
	}
	return events, now.Job != nil
}

// jobText says in a sentence how a run went. It has the text of the job's error: do not trust it as markup.
func jobText(name string, r lease.JobReport) string {
	r.Failure = errtext.OneLine(r.Failure)
	switch result := Result(r.Result); {
	case r.Skipped:
		return fmt.Sprintf("%s was skipped, because its previous run was still in progress", name)
	case r.RetryInMS > 0:
		return fmt.Sprintf("%s failed on %s, and will be retried in %s: %s", name, r.By, span(time.Duration(r.RetryInMS)*time.Millisecond), r.Failure)
	case result == Succeeded:
		return fmt.Sprintf("%s succeeded on %s in %s", name, r.By, span(time.Duration(r.TookMS)*time.Millisecond))
	case result == JobFailed && exitCodeFailure.MatchString(r.Failure):
		return fmt.Sprintf("%s failed on %s with %s", name, r.By, r.Failure)
	case result == JobFailed:
		return fmt.Sprintf("%s failed on %s: %s", name, r.By, r.Failure)
	case result == Interrupted && r.Failure != "":
		return fmt.Sprintf("%s could not start on %s: %s", name, r.By, strings.TrimPrefix(r.Failure, election.ErrNotBegun.Error()+": "))
	case result == Interrupted:
		return fmt.Sprintf("%s was interrupted on %s, because its process was stopped", name, r.By)
	case result == Canceled:
		return fmt.Sprintf("%s was canceled on %s%s", name, r.By, leftOutText(r.LeftOut))
	case result == GivenUp:
		return fmt.Sprintf("%s was abandoned after %d attempts, the last on %s", name, election.MaxAttempts, r.By)
	case result == Missed && r.Failure == electionrecord.LostJobText:
		return fmt.Sprintf("%s may have been missed: NATS lost the job's record", name)
	case result == Missed:
		return fmt.Sprintf("%s was missed: no host was running in time", name)
	}
	return fmt.Sprintf("%s was interrupted on %s, because its process crashed or lost its lease", name, r.By)
}

// leftOutText returns the end of a sentence about a cancellation. period is empty unless the job
// covers every period.
func leftOutText(period string) string {
	if period == "" {
		return ""
	}
	return ", which leaves out the period from " + errtext.OneLine(period)
}

// span returns how long a job took, for people: "40 s", "12 min", "2 h 5 min".
func span(d time.Duration) string {
	if d = d.Round(time.Second); d < time.Minute {
		return fmt.Sprintf("%d s", d/time.Second)
	}
	if d = d.Round(time.Minute); d < time.Hour {
		return fmt.Sprintf("%d min", d/time.Minute)
	}
	return fmt.Sprintf("%d h %d min", d/time.Hour, d%time.Hour/time.Minute)
}
