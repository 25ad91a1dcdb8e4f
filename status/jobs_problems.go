package status

import (
	"regexp"
	"time"

	"github.com/natsfabric/natsfabric/internal/names"
)

// exitCodeFailure matches the failures that are safe to print in a problem. Any other is the text of a program's error.
var exitCodeFailure = regexp.MustCompile(`^exit code \d+$`)

// checkJobs reports the problems of all jobs.
func (f *Fabric) checkJobs() {
	for i := range f.Jobs {
		j := &f.Jobs[i]
		if names.Check("election", j.Name) != nil {
			continue
		}
		f.checkLastRun(j)
		f.checkJobHosts(j)
		f.checkJobTiming(j)
		f.checkJobPause(j)
		if j.LeftoversKilled {
			f.addJobProblem(CodeJobLeftoversKilled, j, "let the command wait for its background processes, or give them more time with --grace",
				"%s left processes behind%s, which were killed, so its work may be incomplete", j.Name, onHost(j.By))
		}
		if len(j.Rivals) > 0 {
			f.addJobProblem(CodeJobNameClash, j, "give each job its own name", "two different jobs are named %s, so one of them is skipped", j.Name)
		}
	}
}

func (f *Fabric) addJobProblem(code Code, j *Job, fix, format string, args ...any) {
	f.addProblem(code, Problem{Severity: Warning, Election: j.Name, Fix: fix}, f.command("job show %s", j.Name), format, args...)
}

// checkJobTiming reports a run that takes too long, or that should have started.
func (f *Fabric) checkJobTiming(j *Job) {
	cancel := "if it hangs, cancel the run: " + f.command("job cancel %s", j.Name)
	checkHosts := "check its hosts and their crontabs; if the job is retired: " + f.command("job delete %s", j.Name)
	age := ago(f.Time.Sub(j.Began))
	switch {
	case j.Overdue && j.Result == Running:
		f.addJobProblem(CodeJobOverrunning, j, cancel, "%s has been running%s for %s, and is due again", j.Name, onHost(j.By), age)
	case j.Slow:
		f.addJobProblem(CodeJobSlow, j, cancel, "%s has been running%s for %s, but usually takes %s", j.Name, onHost(j.By), age, ago(j.MedianTook))
	case j.Overdue && j.Result == NotRunYet:
		f.addJobProblem(CodeJobOverdue, j, checkHosts, "%s is overdue: its first run was due %s ago", j.Name, ago(f.Time.Sub(j.Next)))
	case j.Overdue && !j.resumable: // checkLastRun reports a run that waits to be resumed
		f.addJobProblem(CodeJobOverdue, j, checkHosts, "%s is overdue: it last started %s ago", j.Name, age)
	}
}

// checkLastRun reports a last run that did not succeed.
func (f *Fabric) checkLastRun(j *Job) {
	fix := "fix the cause, then rerun the job: " + f.command("job run %s", j.Name)
	if j.Result == JobFailed {
		log := "its log"
		if j.By != j.Host && names.CheckPID(j.By) == nil {
			log = "the log of " + j.By
		}
		fix = "read " + log + onHost(j.Host) + ", " + fix
	}
	since := func(t time.Time) string { return ago(f.Time.Sub(t)) }
	switch {
	case j.Result == JobFailed && exitCodeFailure.MatchString(j.Failure):
		f.addJobProblem(CodeJobFailed, j, fix, "%s failed%s %s ago with %s", j.Name, onHost(j.By), since(j.Ended), j.Failure)
	case j.Result == JobFailed:
		f.addJobProblem(CodeJobFailed, j, fix, "%s failed%s %s ago", j.Name, onHost(j.By), since(j.Ended))
	case j.Result == GivenUp:
		f.addJobProblem(CodeJobAbandoned, j, fix, "%s was abandoned after %d crashes, the last%s", j.Name, j.Attempt, onHost(j.By))
	case j.Result == Missed:
		f.addJobProblem(CodeJobMissed, j, fix, "%s was missed %s ago: no host was running in time", j.Name, since(j.Due))
	case j.Result == Interrupted && j.Failure != "":
		f.addJobProblem(CodeJobNotStarted, j, fix, "%s could not start%s %s ago, and no other host has run it", j.Name, onHost(j.By), since(j.Ended))
	case j.resumable && j.Result != Running && j.Paused == nil && f.Time.Sub(newest(newest(j.Began, j.Ended), j.pauseEnded)) > jobLateTolerance:
		f.addJobProblem(CodeJobInterrupted, j, fix, "%s was interrupted%s, and no host has resumed it", j.Name, onHost(j.By))
	}
}
