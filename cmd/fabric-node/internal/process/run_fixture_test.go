package process

import (
	"bufio"
	"context"
	"io"
	"log/slog"
	"os"
	"syscall"
	"testing"
	"time"

	"github.com/natsfabric/natsfabric/cmd/fabric-node/internal/cli"
	"github.com/natsfabric/natsfabric/cmd/fabric-node/internal/cmdtest"
	"github.com/natsfabric/natsfabric/cmd/fabric-node/internal/exit"
	"github.com/natsfabric/natsfabric/election"
	"github.com/natsfabric/natsfabric/internal/coordination/work"
)

// short is a limit that a test waits for, and long one that must not pass.
const short, long = 200 * time.Millisecond, time.Hour

// A testRun is a call of Run, and the means to send it requests.
type testRun struct {
	t        *testing.T
	app      *cli.App
	log      cmdtest.Output // errors only, as with --quiet
	lines    *bufio.Scanner
	finish   context.CancelCauseFunc
	stop     context.CancelCauseFunc
	shutdown func()
	signaled context.Context // canceled by shutdown
	done     chan Result
}

// newRun prepares a call of Run, which run makes.
func newRun(t *testing.T, spec Spec) (r *testRun, run func()) {
	t.Helper()
	out, in, err := os.Pipe()
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { out.Close() })
	out.SetReadDeadline(time.Now().Add(cmdtest.Patience))
	r = &testRun{t: t, lines: bufio.NewScanner(out), done: make(chan Result, 1)}
	r.app = &cli.App{AsyncStderr: io.Discard, RawOut: in, Log: slog.New(slog.NewTextHandler(&r.log, &slog.HandlerOptions{Level: slog.LevelError}))}
	t.Cleanup(r.app.Abort)
	held, stop := context.WithCancelCause(context.Background())
	ctx, finish := context.WithCancelCause(held)
	signaled, signal := context.WithCancelCause(context.Background())
	r.finish, r.stop, r.signaled, r.shutdown = finish, stop, signaled, func() { signal(exit.SignalError{Signal: syscall.SIGTERM}) }
	spec.Env, spec.Shutdown = os.Environ(), signaled
	return r, func() {
		defer in.Close()
		r.done <- Run(work.With(ctx, held), r.app, spec)
	}
}

func (r *testRun) handOver() { r.finish(election.ErrHandOver) }
func (r *testRun) lose()     { r.stop(election.ErrLost) }

// line returns the next line that the command prints.
func (r *testRun) line() string {
	r.t.Helper()
	if !r.lines.Scan() {
		r.t.Fatalf("the command printed nothing more: %v", r.lines.Err())
	}
	return r.lines.Text()
}

// rest returns what the command prints until it is gone.
func (r *testRun) rest() (text string) {
	for r.lines.Scan() {
		text += r.lines.Text() + "\n"
	}
	return text
}

// resultTimeout is shorter than the time that a mutant gets, so that a failing test can still kill its processes.
const resultTimeout = 9 * time.Second

func (r *testRun) result() Result {
	r.t.Helper()
	select {
	case result := <-r.done:
		return result
	case <-time.After(resultTimeout):
		r.t.Fatalf("Run has not returned, and logs: %s", &r.log)
		return Result{}
	}
}
