package election

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/natsfabric/natsfabric/fabric"
	"github.com/natsfabric/natsfabric/internal/coordination/lease"
	"github.com/natsfabric/natsfabric/internal/errdefs"
	"github.com/natsfabric/natsfabric/internal/names"
)

// Errors that callers branch on with errors.Is.
var (
	// ErrLost is the cause of a term's end if its lease was not renewed in time, or another process ended
	// it.
	// It matches [fabric.ErrLost].
	ErrLost = errdefs.Sentinel("election: term lost", fabric.ErrLost)
	// ErrResigned is the cause of a term's end after Resign, after Lead's function has returned, or when
	// the node leaves.
	ErrResigned = errors.New("election: term resigned")
	// ErrHandOver is the cause of a term's end after Transfer, after a request from another
	// process, or when [FenceStream] finds no responder. In the last two cases, the leader keeps
	// the claim until it has stopped its work and resigned.
	ErrHandOver = errors.New("election: term handed over")
	// ErrNoCandidate means that the process that should take over is not a candidate, or that there is
	// none.
	ErrNoCandidate = errors.New("election: no such candidate")
	// ErrNotTaken means that a different process took over than the one requested.
	ErrNotTaken = errors.New("election: a different process took over")
	// ErrFenced means that the term has ended, and another process may have led since. The write was
	// rejected, unless the error also wraps [ErrUnknown].
	ErrFenced = errors.New("election: fenced")
	// ErrUnknown means that a write may have been stored, or may still be stored later. It also
	// matches fabric.ErrUnknownOutcome.
	ErrUnknown = errdefs.Sentinel("election: outcome unknown", errdefs.ErrUnknownOutcome)
	// ErrTooLarge means that a value, or all steps of a run together, are larger than [MaxState].
	ErrTooLarge = errors.New("election: value too large")
	// ErrNoLeader means that the election has no leader at the moment.
	ErrNoLeader = errors.New("election: no leader")
	// ErrTaken means that the election has a leader, and the call does not wait.
	ErrTaken = errors.New("election: another process leads")
	// ErrConfig means that a setting is invalid. See [ConfigError].
	ErrConfig = errors.New("election: bad configuration")
	// ErrGivenUp means that a job was abandoned, because its process crashed [MaxAttempts] times in a row.
	ErrGivenUp = errors.New("election: job abandoned")
	// ErrNotBegun is for a job to wrap in its error if it could not start on this host, for example because
	// a program is missing. Another process then runs the job.
	ErrNotBegun = errors.New("election: job not begun")
	// ErrNameTaken means that a different job has the same name, and ran instead. See Config.Command.
	ErrNameTaken = errors.New("election: another job has this name")
	// ErrCanceled is the cause of a term's end after [Election.AskCancel].
	ErrCanceled = errors.New("election: run canceled")
	// ErrPaused means that a job was not started because it is paused. See [PausedError].
	ErrPaused = errors.New("election: job is paused")
	// ErrNotRunning means that a job has no unfinished run.
	ErrNotRunning = errors.New("election: job is not running")
	// ErrNoPeriod means that a job of [Election.EachPeriod] has no period for a manual run.
	ErrNoPeriod = errors.New("election: no period to run")
	// ErrNoElection means that the election has never had a leader, or was deleted.
	ErrNoElection = errors.New("election: no such election")
	// ErrInUse means that an election cannot be deleted because processes use it. See [InUseError].
	ErrInUse = errors.New("election: in use")
	// ErrPeriodOver means that [Election.Once] has waited for its whole period, for the run of
	// another period or for NATS.
	ErrPeriodOver = errors.New("election: the period is over")
	// ErrStep means that the result or checkpoint of a [Step] does not survive its encoding, or
	// that a step is misused.
	ErrStep = errors.New("election: step")
	// ErrForeign means that the election's key holds a record that natsfabric did not write. It is never
	// overwritten, so remove it by hand. The removal ends the current term, and the next one begins after
	// the fabric's longest lease.
	ErrForeign = errors.New("election: foreign record")
)

// A NameError says which name was refused and why. Its fields are
//
//	Field  string // what the name was for
//	Name   string // the name as given
//	Reason string
type NameError = names.Error

// A ConfigError says which field of a Config cannot be used, and why. It wraps
// [ErrConfig].
type ConfigError struct {
	Field  string
	Reason string
}

func (e *ConfigError) Error() string { return "election: Config." + e.Field + ": " + e.Reason }
func (e *ConfigError) Unwrap() error { return ErrConfig }

// An InUseError names the processes that keep an election from being deleted. It wraps [ErrInUse].
type InUseError struct {
	Election string
	Users    []fabric.PID // the leader, the waiting candidates that it has named, and the processes that follow the job's schedule
}

func (e *InUseError) Error() string {
	return fmt.Sprintf("election %s is in use by %v: stop these processes first", e.Election, e.Users)
}

func (e *InUseError) Unwrap() error { return ErrInUse }

// A PausedError describes the pause that keeps a job from starting. It wraps [ErrPaused].
type PausedError struct {
	Election string
	Pause    JobPause
}

func (e *PausedError) Error() string {
	text := fmt.Sprintf("job %s has been paused since %s", e.Election, e.Pause.Since.Format(time.RFC3339))
	if e.Pause.Reason != "" {
		text += fmt.Sprintf(": %q", e.Pause.Reason)
	}
	return text
}

func (e *PausedError) Unwrap() error { return ErrPaused }

// mayNotLead reports whether err, the result of a campaign, says that a retry is of no use. Once
// the node has led, a permission error is taken to be temporary.
func mayNotLead(err error, led bool) bool {
	is := func(target error) bool { return errors.Is(err, target) }
	neverPermitted := !led && is(fabric.ErrPermission)
	return is(fabric.ErrPassive) || is(fabric.ErrNotCandidate) || is(fabric.ErrClosed) || neverPermitted
}

// publicError converts an internal error to the public one, and adds the election's name.
func (e *Election) publicError(err error) error {
	if err == nil {
		return nil
	}
	if f, ok := errors.AsType[*lease.ForeignError](err); ok {
		return fmt.Errorf("%w: key %s", ErrForeign, f.Key)
	}
	switch {
	case errors.Is(err, lease.ErrTaken):
		err = ErrTaken
	case errors.Is(err, lease.ErrPassive):
		err = fabric.ErrPassive
	case errors.Is(err, lease.ErrLeft):
		err = fabric.ErrClosed
	case e.host.Session.Leaving().Err() != nil && !errors.Is(context.Cause(e.host.Session.Leaving()), lease.ErrLeft):
		<-e.node.Context().Done() // the node closes with its session, and has the public cause
		err = context.Cause(e.node.Context())
	}
	return fmt.Errorf("election %s: %w", e.cfg.Name, err)
}
