package random

import (
	"context"
	"fmt"
	"slices"
	"time"

	"github.com/natsfabric/natsfabric/election"
	"github.com/natsfabric/natsfabric/status"
)

// dailyJob is never due during a seed, so no run repairs its record.
const dailyJob = "daily"

func jobs() *feature {
	return &feature{
		name:  "jobs",
		calls: 80,
		operations: []operation{
			{name: "run job", do: runJob},
			{name: "follow schedule", do: func(a *actor) { followSchedule(a, a.pickName("job")) }},
			{name: "control job", do: controlJob, nestable: true},
			{name: "pause job", do: pauseJob},
			{name: "delete job", do: func(a *actor) { deleteElection(a, a.pickName("job")) }},
		},
		serve: func(a *actor) {
			a.concurrently(
				func(a *actor) { a.serveEachName("job", followSchedule) },
				func(a *actor) { followSchedule(a, dailyJob) },
			)
		},
		leads:         true,
		keys:          []string{"c.e.job", "e.job"},
		converged:     everyJobRuns,
		advances:      everyJobRuns,
		compareStatus: compareJobHosts,
		stalled:       func(s *stoppage) []string { return s.run.allJobs() },
	}
}

func (a *actor) newJob(name string) *election.Election {
	return a.newElection(election.Config{Name: name, Attempts: 2, Backoff: 50 * time.Millisecond})
}

// job returns the function of a job.
func (a *actor) job(name string, cb *callbacks) func(context.Context, *election.Term) error {
	return func(ctx context.Context, term *election.Term) error {
		defer cb.enterWork(a, "the job")()
		defer a.hold(name, term.Token(), whileHeld(ctx))()
		if a.patient {
			return a.recordEffect(name, nil)
		}

		a.mayPanic()
		inside := a.fork(ctx)
		if a.chance(30) {
			inside.call("Term.Note", func(ctx context.Context) error { return term.Note(ctx, a.below(100)) })
		}
		if a.chance(70) {
			return a.behave(ctx)
		}
		return inside.callBlocking("election.Step", func(ctx context.Context, cb *callbacks) error {
			return errorOf(election.Step(ctx, term, "step", func(ctx context.Context) (int, error) {
				defer cb.enter(a, "the step")()
				return 1, a.behave(ctx)
			}))
		})
	}
}

func runJob(a *actor) {
	name := a.pickName("job")
	e := a.newJob(name)
	if a.chance(30) {
		a.callBlocking("Election.RunNow "+name, func(ctx context.Context, cb *callbacks) error {
			return errorOf(e.RunNow(ctx, a.job(name, cb)))
		})
		return
	}
	a.callBlocking("Election.Once "+name, func(ctx context.Context, cb *callbacks) error {
		return errorOf(e.Once(ctx, a.run.tempo, a.job(name, cb)))
	})
}

func followSchedule(a *actor, name string) {
	interval := a.run.jobInterval
	if name == dailyJob {
		interval = 24 * time.Hour
	}

	what := "Election.Each " + name
	err := a.callBlocking(what, func(ctx context.Context, cb *callbacks) error {
		job := a.job(name, cb)
		return a.newJob(name).Each(ctx, election.Every(interval), func(ctx context.Context, term *election.Term, _ time.Time) error {
			return job(ctx, term)
		})
	})
	a.checkReturn(what, err)
}

func controlJob(a *actor) {
	e := a.newJob(a.pickName("job"))
	a.callOneOf(map[string]func(context.Context) error{
		"Election.AskRun":    func(ctx context.Context) error { return errorOf(e.AskRun(ctx)) },
		"Election.AskCancel": func(ctx context.Context) error { return errorOf(e.AskCancel(ctx)) },
		"Election.AskResign": func(ctx context.Context) error { return errorOf(e.AskResign(ctx)) },
		"Election.Job":       func(ctx context.Context) error { return errorOf(e.Job(ctx)) },
	})
}

// pauseJob sets an end for the pause, because ResumeJob may fail.
func pauseJob(a *actor) {
	e := a.newJob(a.pickName("job"))
	a.call("Election.PauseJob", func(ctx context.Context) error { return errorOf(e.PauseJob(ctx, time.Second, "test")) })
	a.pause()
	a.call("Election.ResumeJob", e.ResumeJob)
}

func everyJobRuns(actors []*actor) error {
	r := actors[0].run
	for _, name := range r.allNames("job") {
		if r.effects.lastBy(name) == nil {
			return fmt.Errorf("%s has not run", name)
		}
	}
	return nil
}

func (r *run) allJobs() []string { return append(r.allNames("job"), dailyJob) }

func compareJobHosts(r *run, actors []*actor, snapshot *status.Fabric) error {
	for _, name := range r.allJobs() {
		i := slices.IndexFunc(snapshot.Jobs, func(j status.Job) bool { return j.Name == name })
		if i < 0 {
			return fmt.Errorf("it does not list the job %s", name)
		}
		if got, want := len(snapshot.Jobs[i].Hosts), countCandidates(actors); got != want {
			return fmt.Errorf("it shows %d hosts of %s, want %d", got, name, want)
		}
	}
	return nil
}
