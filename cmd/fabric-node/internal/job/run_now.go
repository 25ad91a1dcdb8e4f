package job

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"
	"unicode/utf8"

	"github.com/spf13/pflag"

	"github.com/natsfabric/natsfabric/cmd/fabric-node/internal/cli"
	"github.com/natsfabric/natsfabric/cmd/fabric-node/internal/exit"
	"github.com/natsfabric/natsfabric/election"
	"github.com/natsfabric/natsfabric/fabric"
)

// runNow does a job now: with argv, or by a process that follows its schedule, or with the command that was remembered.
func runNow(ctx context.Context, a *cli.App, f flags, fs *pflag.FlagSet, name string, argv []string) error {
	if len(argv) == 0 {
		err := observeJob(ctx, a, name, func(e *election.Election, job election.Job) error {
			if job.Since.IsZero() {
				l, err := loadSavedCommand(a, name, job)
				argv, f.label = l.Argv, cmp.Or(f.label, l.Label)
				return err
			}
			return askRun(ctx, a, e, name)
		})
		if len(argv) == 0 || err != nil {
			return exit.Interrupted(ctx, err)
		}
	}
	s := newSupervisor(a, f, name, argv)
	s.useJobDefaults(0)
	return s.run(ctx, fs, s.runManually)
}

// runManually runs the command as a job, whether it is due or not.
func (s *supervisor) runManually(ctx context.Context) error {
	led := s.app.IfSlow("waiting until no other process does %s; if one has crashed in it, that takes its --ttl from now, by default %v", s.name, election.JobLease)
	defer led()
	_, err := s.elections[0].RunNow(s.member.Context(), func(_ context.Context, term *election.Term) error {
		led()
		s.app.Note("running %s as %s", s.argv[0], s.name)
		run := term.Run()
		if run.Due.IsZero() {
			run.Due = run.Began
		}
		return s.runAttempt(ctx, term, "FABRIC_CRON_DUE="+run.Due.Format(time.RFC3339))
	})
	return unwrapStartError(err)
}

// observeJob reads the record of the job name as a passive node, and calls f.
func observeJob(ctx context.Context, a *cli.App, name string, f func(*election.Election, election.Job) error) error {
	return a.ObserveElection(ctx, name, func(_ *fabric.Node, e *election.Election) error {
		ctx, cancel := context.WithTimeout(ctx, a.Opts.Timeout)
		defer cancel()
		job, err := e.Job(ctx)
		if err != nil {
			return err
		}
		return f(e, job)
	})
}

// askRun has a process that follows the schedule do the job, and waits for its end.
func askRun(ctx context.Context, a *cli.App, e *election.Election, name string) error {
	a.Note("asking the hosts of %s to run it, and waiting for its end; its output stays there", name)
	run, err := e.AskRun(ctx)
	see := "see: " + a.Command("cron %s", name)
	switch {
	case errors.Is(err, election.ErrNoCandidate):
		return &exit.Error{Code: exit.NotFound, Err: fmt.Errorf("no process follows the schedule of %s, or only one of 0.2.0", name), Hint: "start one, or " + runHereHint(a, name)}
	case errors.Is(err, election.ErrTaken):
		return &exit.Error{Code: exit.Failed, Err: fmt.Errorf("%s is running on %s already", name, run.By), Hint: see}
	case err != nil:
		return err
	case run.Result() != "ok":
		return &exit.Error{Code: exit.Failed, Err: fmt.Errorf("%s did not succeed on %s: %s", name, run.By, cmp.Or(run.Failure, run.Result())), Hint: see}
	case !a.Table():
		return a.Object(runsObject{Name: name, Runs: []election.Run{run}})
	}
	a.Note("%s did %s in %v", run.By, name, run.Ended.Sub(run.Began).Round(time.Second))
	return nil
}

func runHereHint(a *cli.App, name string) string {
	return "run it here: " + a.Command("cron %s --run -- COMMAND", name)
}

// A savedCommand is a command as this user last gave it to lead --once on this host. The fabric does not store commands: whoever
// may write to the bucket could then run anything on the machine of the person who types --run.
type savedCommand struct {
	Dir   string   `json:"dir"`
	Label string   `json:"label,omitempty"`
	Argv  []string `json:"argv"`
}

// savedCommandPath returns the file for the line of the job name.
func savedCommandPath(a *cli.App, name string) (string, error) {
	cache, err := os.UserCacheDir()
	return filepath.Join(cache, "natsfabric", "jobs", a.Opts.Cluster+"."+a.Opts.Env+"."+name), err
}

// saveCommand stores the command for --run, if it can. Only this user can read it.
func (s *supervisor) saveCommand() {
	path, err := savedCommandPath(s.app, s.name)
	dir, dirErr := os.Getwd()
	if !utf8.ValidString(dir + strings.Join(s.argv, " ")) { // JSON would store a different command
		_ = os.Remove(path)
		return
	}
	data, _ := json.Marshal(savedCommand{dir, s.label, s.argv})
	if err = cmp.Or(err, dirErr); err == nil {
		if old, _ := os.ReadFile(path); slices.Equal(old, data) {
			return
		}
		err = cmp.Or(os.MkdirAll(filepath.Dir(path), 0o700), os.WriteFile(path, data, 0o600))
	}
	if err != nil {
		s.app.Log.Debug("cron --run will need the command", "err", err)
	}
}

// loadSavedCommand returns the command that remember has stored, if it is the one of job. It changes to the command's directory.
func loadSavedCommand(a *cli.App, name string, job election.Job) (l savedCommand, err error) {
	if len(job.Runs) == 0 {
		return l, &exit.Error{Code: exit.NotFound, Err: fmt.Errorf("nobody has run %s yet", name), Hint: "see all jobs: " + a.Command("cron")}
	}
	path, err := savedCommandPath(a, name)
	data, _ := os.ReadFile(path)
	if err != nil || json.Unmarshal(data, &l) != nil || len(l.Argv) == 0 ||
		!slices.ContainsFunc(job.Runs, func(r election.Run) bool { return r.Command == cmp.Or(l.Label, redactCommand(l.Argv)) }) {
		return l, &exit.Error{Code: exit.NotFound, Err: fmt.Errorf("a crontab calls %s, and its command is not known to this user on this host", name),
			Hint: "type the same as the crontab's user on " + cmp.Or(job.Runs[len(job.Runs)-1].Host, "one of its hosts") + ", or " + runHereHint(a, name)}
	}
	return l, os.Chdir(l.Dir)
}
