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

const restartHostAdvice = "if a run hangs, restart its host, and the period is resumed; "

// checkPeriodTiming is checkJobTiming for a job that covers every period. A job that catches up
// looks like one that hangs, so no advice may drop a period without saying so.
func (f *Fabric) checkPeriodTiming(j *Job) {
	if j.Slow {
		fix := restartHostAdvice + "to leave out this period permanently: " + f.command("job cancel %s", j.Name)
		f.addJobProblem(CodeJobSlow, j, fix, "%s has been running%s for %s, but usually takes %s",
			j.Name, onHost(j.By), ago(f.Time.Sub(j.Began)), ago(j.MedianTook))
	}
	if j.Overdue {
		f.reportJobBehind(j)
	}
}

// jobStoppers are the problems that keep a job from finishing its periods.
var jobStoppers = []Code{CodeJobFailed, CodeJobAbandoned, CodeJobNotStarted, CodeJobInterrupted, CodeJobNoHost}

// reportJobBehind reports waiting periods. It needs the job's other problems. If the job fails, the
// periods only wait for its repair, so the advice must not be to drop them.
func (f *Fabric) reportJobBehind(j *Job) {
	p := Problem{Severity: Warning, Election: j.Name}
	stopsJob := func(other Problem) bool { return other.Election == j.Name && slices.Contains(jobStoppers, other.Code) }
	switch {
	case slices.ContainsFunc(f.Problems, stopsJob):
		p.followsJob = true
	case j.Result == Retrying || j.Result == Running && j.Retry > 0: // too few failures for a problem
		p.Fix = "its next period has failed, and is being retried; if it keeps failing, fix the cause"
	default:
		p.Fix = "if its runs succeed, it is catching up; " + restartHostAdvice + f.dropPeriodsAdvice(j)
	}
	f.addProblem(CodeJobOverdue, p, f.command("job show %s", j.Name),
		"%s is behind: its last finished period ended %s ago", j.Name, ago(f.Time.Sub(j.Covered)))
}
