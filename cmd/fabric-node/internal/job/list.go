package job

import (
	"cmp"
	"context"
	"slices"
	"strings"
	"time"

	"github.com/natsfabric/natsfabric/cmd/fabric-node/internal/cli"
	"github.com/natsfabric/natsfabric/cmd/fabric-node/internal/screen"
	"github.com/natsfabric/natsfabric/election"
	"github.com/natsfabric/natsfabric/status"
)

type jobsObject struct {
	Jobs     []status.Job     `json:"jobs"`
	Problems []status.Problem `json:"problems"`
}

type runsObject struct {
	Name string         `json:"name"`
	Runs []election.Run `json:"runs"`
	Job  *status.Job    `json:"job,omitempty"`
}

// readJobs returns the jobs that keep accepts, and their problems.
func readJobs(ctx context.Context, a *cli.App, keep func(name string) bool) (o jobsObject, err error) {
	f, err := a.ReadStatusOnce(ctx)
	if err != nil {
		return o, err
	}
	isJob := func(name string) bool {
		return keep(name) && slices.ContainsFunc(f.Jobs, func(j status.Job) bool { return j.Name == name })
	}
	o.Problems = slices.DeleteFunc(f.Problems, func(p status.Problem) bool { return !isJob(p.Election) })
	o.Jobs = slices.DeleteFunc(f.Jobs, func(j status.Job) bool { return !keep(j.Name) })
	return o, nil
}

// listJobs prints all jobs.
func listJobs(ctx context.Context, a *cli.App) error {
	o, err := readJobs(ctx, a, func(string) bool { return true })
	switch {
	case err != nil:
		return err
	case !a.Table():
		return a.Object(o)
	case len(o.Jobs) == 0:
		a.Note("%s/%s has no jobs; see: fabric-node cron --help", a.Opts.Cluster, a.Opts.Env)
		return nil
	}
	t := screen.NewTable("JOB", "BEGAN", ">TOOK", "BY", "NEXT", "RESULT")
	for _, j := range o.Jobs {
		t.Add(j.Name, formatTime(j.Began, shortTimeLayout), formatElapsed(j.Began, j.Ended), j.By, formatTime(j.Next, shortTimeLayout), j.Outcome())
	}
	err = a.List(t)
	for _, p := range o.Problems {
		a.Note("%s; see: %s", p.Text, p.Next)
	}
	return err
}

// listRuns prints the last runs of a job.
func listRuns(ctx context.Context, a *cli.App, name string) error {
	o := runsObject{Name: name, Runs: []election.Run{}}
	err := observeJob(ctx, a, name, func(_ *election.Election, job election.Job) error {
		o.Runs = append(o.Runs, job.Runs...)
		return nil
	})
	if err != nil {
		return err
	}
	now, err := readJobs(ctx, a, func(job string) bool { return job == name })
	if err != nil {
		return err
	}
	if len(now.Jobs) > 0 {
		o.Job = &now.Jobs[0]
	}
	switch {
	case !a.Table():
		return a.Object(o)
	case len(o.Runs) == 0:
		a.Note("nobody has run %s yet", name)
	default:
		err = a.List(runsTable(o))
	}
	if o.Job != nil {
		tellJob(a, o.Job, now.Problems)
	}
	return err
}

func runsTable(o runsObject) *screen.Table {
	t := screen.NewTable("BEGAN", ">TOOK", "HOST", ">ATTEMPT", "RESULT")
	for _, r := range o.Runs {
		result := cmp.Or(r.Failure, r.Result())
		switch {
		case o.Job != nil && o.Job.Result == status.Running && o.Job.Began.Equal(r.Began):
			result = "running"
		case result == "interrupted":
			result += ": its process was told to end"
		case result == "crashed":
			result += ": its process died or lost its lease"
		}
		if r.Manual {
			result += ", with --run"
		}
		ended := r.Ended
		if ended.IsZero() {
			ended = r.Interrupted
		}
		host := r.Host
		if r.By != "" && r.By != host {
			host += " (" + r.By + ")"
		}
		t.Add(formatTime(r.Began, time.DateTime), formatElapsed(r.Began, ended), host, r.Attempt, result)
	}
	return t
}

// tellJob says what a table of runs does not: the command, the next time, and what to do.
func tellJob(a *cli.App, j *status.Job, problems []status.Problem) {
	if j.Command != "" {
		a.Note("command: %s", j.Command)
	}
	if j.Schedule != "" {
		a.Note("schedule: %s", strings.TrimSpace(j.Schedule+" "+j.TimeZone))
	}
	for _, h := range j.Hosts {
		a.Note("host: %s on %s, with the schedule %s", h.PID, h.Host, strings.TrimSpace(h.Schedule+" "+h.TimeZone))
	}
	if !j.Next.IsZero() {
		a.Note("next run: %s", formatTime(j.Next, time.DateTime+" MST"))
	}
	for _, rival := range j.Rivals {
		a.Note("skipped, because it has the same name: %s", rival)
	}
	for _, p := range problems {
		a.Note("%s", p.Text)
		if before, command, ok := strings.Cut(a.CompleteAdvice(p.Fix), ": fabric-node "); ok {
			a.Note("%s:", before)
			a.Note("  fabric-node %s", command)
		} else {
			a.Note("%s", p.Fix)
		}
	}
}

// shortTimeLayout is a layout of times that leaves room for the result in 80 columns.
const shortTimeLayout = "Jan _2 15:04"

// formatTime returns t in the time zone of this host, or "" if t is zero.
func formatTime(t time.Time, layout string) string {
	if t.IsZero() {
		return ""
	}
	return t.Local().Format(layout)
}

// formatElapsed returns the time between began and ended, or "" if ended is zero.
func formatElapsed(began, ended time.Time) string {
	if ended.IsZero() {
		return ""
	}
	return ended.Sub(began).Round(time.Second).String()
}
