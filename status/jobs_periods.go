package status

import (
	"slices"
	"time"
)

// setPeriods fills in how far a job of EachPeriod is covered. It does nothing for other jobs.
func (j *Job) setPeriods(stored *jobSummary, now time.Time) {
	j.Covered = stored.Covered().UTC()
	if !j.coversEveryPeriod() {
		return
	}

	j.countsFrom = j.Covered // the times of the runs delay no period
	nextHasEnded := !stored.Next.IsZero() && !stored.Next.After(now)
	uncounted := stored.Next.IsZero() && j.Result == WasReset
	j.periodsWait = j.Due.After(j.Covered) || nextHasEnded || uncounted
}

func (j *Job) coversEveryPeriod() bool { return !j.Covered.IsZero() }

// hostsRefusePeriods reports whether periods wait, and all hosts have gone back to Each.
func (j *Job) hostsRefusePeriods() bool {
	anyCovers := slices.ContainsFunc(j.Hosts, func(h JobHost) bool { return h.EveryPeriod })
	return j.periodsWait && len(j.Hosts) > 0 && !anyCovers && j.Result != Running
}

// hostsDifferInPeriods reports whether some hosts use EachPeriod, and others Each.
func (j *Job) hostsDifferInPeriods() bool {
	return slices.ContainsFunc(j.Hosts, func(h JobHost) bool { return h.EveryPeriod != j.Hosts[0].EveryPeriod })
}

// deletedWith says what is lost if the job is deleted.
func (j *Job) deletedWith() string {
	if j.coversEveryPeriod() {
		return "its runs, and leave out its waiting periods"
	}
	return "its runs"
}

func (f *Fabric) dropPeriodsAdvice(j *Job) string {
	return "to leave out the waiting periods permanently: " + f.command("job reset %s --from now", j.Name)
}

// checkPeriodTiming is checkJobTiming for a job that covers every period. A job that catches up
// looks like one that hangs, so no advice may drop a period without saying so.
func (f *Fabric) checkPeriodTiming(j *Job) {
	const restart = "if a run hangs, restart its host, and the period is resumed; "

	if j.Slow {
		fix := restart + "to leave out this period permanently: " + f.command("job cancel %s", j.Name)
		f.addJobProblem(CodeJobSlow, j, fix, "%s has been running%s for %s, but usually takes %s",
			j.Name, onHost(j.By), ago(f.Time.Sub(j.Began)), ago(j.MedianTook))
	}
	if j.Overdue {
		fix := "if its runs succeed, it is catching up; " + restart + f.dropPeriodsAdvice(j)
		f.addJobProblem(CodeJobOverdue, j, fix, "%s is behind: its last finished period ended %s ago", j.Name, ago(f.Time.Sub(j.Covered)))
	}
}
