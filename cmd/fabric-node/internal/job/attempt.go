package job

import (
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"io"
	"os"
	"regexp"
	"strings"
	"syscall"
	"time"

	"github.com/natsfabric/natsfabric/cmd/fabric-node/internal/cli"
	"github.com/natsfabric/natsfabric/cmd/fabric-node/internal/exit"
	"github.com/natsfabric/natsfabric/cmd/fabric-node/internal/process"
	"github.com/natsfabric/natsfabric/election"
	"github.com/natsfabric/natsfabric/internal/pause"
)

// sameSignal is how long a job that a TERM has ended waits for the same signal to reach this process. When a host shuts
// down, both get it, in any order.
const sameSignal = 250 * time.Millisecond

// asJob gives this process the defaults of a job. Its lease outlasts an outage, and it waits for its server for patience.
// Flags and variables win.
func (w *wrapper) asJob(patience time.Duration) {
	w.job = true
	if !w.a.Opts.TTLGiven {
		w.a.Opts.TTL = election.JobLease
	}
	if !w.a.Opts.TimeoutGiven {
		w.patience = min(max(patience, w.a.Opts.Timeout), cli.Forever)
	}
}

// attempt runs the command for the run that term has begun. It returns what the function of a job must return.
func (w *wrapper) attempt(ctx context.Context, term *election.Term, more ...string) error {
	run := term.Run()
	if run.Attempt > 1 {
		w.a.Note("attempt %d: the process that did %s before has ended in the middle", run.Attempt, w.name)
	}
	path, closeNote, err := openNote(term, w.a.Log.With("election", w.name))
	if err != nil {
		return notBegun{err}
	}
	err = w.runCommand(ctx, term, w.name, append(more, "FABRIC_NOTE="+path, "FABRIC_JOB="+run.First().UTC().Format(time.RFC3339Nano))...)
	closeNote()
	if exit.Code(err) == exit.Signal+int(syscall.SIGTERM) {
		_ = pause.For(ctx, sameSignal)
	}
	if err != nil && ctx.Err() != nil && w.transfer && term.Valid() { // the next leader must find the run interrupted
		ending, cancel := context.WithTimeout(context.WithoutCancel(ctx), w.a.Opts.Timeout)
		defer cancel()
		if _, err := term.Interrupt(ending, run); err == nil {
			w.giveBack(ctx, term)
		}
	}
	return err
}

// A notBegun is the reason why the command could not be started. Then the next host does the job.
type notBegun struct{ error }

func (e notBegun) Unwrap() []error { return []error{e.error, election.ErrNotBegun} }

// plain returns err without the mark of notBegun.
func plain(err error) error {
	if e, ok := errors.AsType[notBegun](err); ok {
		return e.error
	}
	return err
}

// script matches an argument that names a script, and so is no secret.
var script = regexp.MustCompile(`^[\w./-]+\.(sh|bash|py|pl|rb|php|js|ts|jar|sql|ps1)$`)

// commandOf returns how the fabric shows a command, and tells it from others. Arguments may be secrets, and every
// observer reads this text. So it has only the program, the scripts among the arguments, and a checksum of the rest.
func commandOf(argv []string) string {
	words, hidden := []string{argv[0]}, false
	for _, arg := range argv[1:] {
		if script.MatchString(arg) && !strings.HasPrefix(arg, "-") && len(words) < 3 {
			words = append(words, arg)
		} else {
			hidden = true
		}
	}
	text := strings.Join(words, " ")
	if len(text) > maxCommand {
		text, hidden = text[:maxCommand], true
	}
	if text = strings.ToValidUTF8(text, "?"); hidden {
		sum := sha256.Sum256([]byte(strings.Join(argv, "\x00")))
		text += fmt.Sprintf(" ... (%x)", sum[:3])
	}
	return text
}

// maxCommand bounds the text of a command, in bytes. The record of a job has up to 82 such texts.
const maxCommand = 120

// runCommand runs the command during a term of the election name, with more variables in its environment.
func (w *wrapper) runCommand(ctx context.Context, term *election.Term, name string, more ...string) error {
	if !term.Valid() { // this process was stopped, or the machine slept
		<-term.Context().Done()
		return exit.LeadershipLost(context.Cause(term.Context()))
	}
	var stdin io.Reader
	if w.stdin {
		stdin = w.a.Stdin
	}
	env := append(os.Environ(), // if a name occurs twice, the last value counts
		"FABRIC_PID="+string(w.m.Node().PID()),
		"FABRIC_LEADER_NAME="+name,
		fmt.Sprintf("FABRIC_LEADER_TERM=%d", term.Number()),
		fmt.Sprintf("FABRIC_LEADER_TOKEN=%d", term.Token()))
	c, err := process.Start(w.a.Log, w.argv, append(env, more...), stdin, w.a.RawOut, w.a.RawErr)
	if err != nil {
		return notBegun{err}
	}
	return process.Supervise(ctx, w.a, c, process.Watch{
		Term: term.Context(), OnLoss: w.onLoss, Grace: w.grace, Limit: max(w.ahead()-process.KillTime, 0), Job: w.job,
		GiveBack: func() { w.giveBack(ctx, term) },
	})
}
