// Package exit maps errors to exit codes, and attaches hints to them. Scripts rely on the exit codes, so
// they must not change.
package exit

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"syscall"
)

// Exit codes. The exit code of a wrapped command is passed on unchanged.
const (
	OK            = 0
	Failed        = 1
	Usage         = 2   // usage or bad input
	Connect       = 3   // cannot connect, or no JetStream
	NotFound      = 4   // no such member, no leader
	Timeout       = 5   // --timeout
	Lost          = 75  // leadership lost; EX_TEMPFAIL asks a supervisor for a restart
	Wrapper       = 125 // fabric-node failed while wrapping a command
	NotExecutable = 126
	NoCommand     = 127
	Signal        = 128 // plus the signal's number
)

// An Error is an error with an exit code. If Err is nil, nothing is printed.
type Error struct {
	Code int
	Err  error
	Hint string // what the user should do next
}

func (e *Error) Error() string {
	if e.Err == nil {
		return fmt.Sprintf("exit code %d", e.Code)
	}
	return e.Err.Error()
}

func (e *Error) Unwrap() error { return e.Err }

// See sets the hint, which tells the user to run cmd.
func (e *Error) See(cmd string) *Error {
	e.Hint = "see: " + cmd
	return e
}

// Usagef returns an error with the exit code for wrong usage.
func Usagef(format string, args ...any) *Error {
	return &Error{Code: Usage, Err: fmt.Errorf(format, args...)}
}

// AsUsage turns err into a usage error. It is for errors that occur before the command's own code runs.
func AsUsage(err error, path string) error {
	if _, ok := errors.AsType[*Error](err); ok {
		return err
	}
	if _, ok := errors.AsType[*fs.PathError](err); ok { // a help or a completion could not be written
		return err
	}
	return Usagef("%w", err).See(path + " --help")
}

// A SignalError is the cause of a context that a signal has canceled.
type SignalError struct{ Signal syscall.Signal }

func (e SignalError) Error() string { return "interrupted by " + e.Signal.String() }

// LeadershipLost returns an error with the exit code [Lost].
func LeadershipLost(cause error) error {
	return &Error{Code: Lost, Err: fmt.Errorf("leadership lost: %w", cause)}
}

// Interrupted returns the signal that arrived before the wrapped command started, or otherwise err. Without
// it, a script could mistake the interruption for the command's success.
func Interrupted(ctx context.Context, err error) error { return cmp.Or(context.Cause(ctx), err) }

// OfWrapper replaces exit code 1 with [Wrapper], because 1 is reserved for the wrapped command.
func OfWrapper(err error) error {
	if _, ok := errors.AsType[*Error](err); !ok && Code(err) == Failed {
		return &Error{Code: Wrapper, Err: err}
	}
	return err
}
