package process

import (
	"context"
	"syscall"

	"github.com/natsfabric/natsfabric/cmd/fabric-node/internal/exit"
)

// An Outcome says why a command has ended.
type Outcome int

const (
	Exited     Outcome = iota // it ended by itself, or after Spec.Shutdown
	Stopped                   // it was asked to finish
	Lost                      // the lease ended before it was gone
	NotStarted                // it could not be started
)

// A Result is what [Run] returns.
type Result struct {
	Outcome Outcome
	// Cause is why the command was stopped, or could not be started. It is nil if Outcome is Exited.
	Cause error
	// Code is the exit code that a shell would show. It is not 0 if the command has not run.
	Code int
	// LeftoversStopped says that the command exited by itself, and that processes which it had started were cut off.
	LeftoversStopped bool

	signal            syscall.Signal // the signal that ended the command's own process
	keyboardInterrupt bool           // signal is a Ctrl-C that was typed while the command had the terminal
	outputClosed      bool           // the failure has started the shutdown, and is not its effect
	killErr           error
}

func notStarted(err error) Result {
	return Result{Outcome: NotStarted, Cause: err, Code: exit.Code(err)}
}

// stoppedBeforeStart returns the result of a command that SIGTERM has ended before it did anything.
func stoppedBeforeStart(outcome Outcome, cause error) Result {
	return Result{Outcome: outcome, Cause: cause, Code: exit.Signal + int(sigTerminate), signal: sigTerminate}
}

// KillError returns an error if this process was not permitted to kill the command, which may therefore have run for too long.
func (r Result) KillError() error { return r.killErr }

// Err returns the result as an error that carries the exit code for fabric-node. If a signal ended the command after shutdown was
// done, that is the cause of shutdown. If the command caught the signal, its own exit code counts.
func (r Result) Err(shutdown context.Context) error {
	switch {
	case r.Outcome == NotStarted:
		return r.Cause
	case r.killErr != nil:
		return r.killErr
	case r.keyboardInterrupt:
		return exit.SignalError{Signal: r.signal}
	case r.signal != 0 && shutdown.Err() != nil && !r.outputClosed:
		return context.Cause(shutdown)
	case r.Code == exit.OK:
		return nil
	}
	return &exit.Error{Code: r.Code}
}

// Failure returns an error if the command has failed by itself, or could not be started. It returns nil if the command was asked to
// finish, because its exit code then only says how it was interrupted.
func (r Result) Failure(shutdown context.Context) error {
	switch {
	case r.Outcome == NotStarted:
		return r.Cause
	case r.Outcome != Exited, r.Code == exit.OK, r.keyboardInterrupt, shutdown.Err() != nil:
		return nil
	}
	return &exit.Error{Code: r.Code}
}
