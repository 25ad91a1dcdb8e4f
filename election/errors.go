package election

import (
	"context"
	"errors"
	"fmt"

	"github.com/natsfabric/natsfabric/fabric"
	"github.com/natsfabric/natsfabric/internal/lease"
	"github.com/natsfabric/natsfabric/internal/token"
)

// Errors that callers branch on with errors.Is.
var (
	// ErrLost is the cause of a term's end when its lease was not renewed in time,
	// or another process ended it.
	ErrLost = errors.New("election: term lost")
	// ErrResigned is the cause of a term's end when it was given up: by Resign, because Lead's
	// function returned, or because the node leaves.
	ErrResigned = errors.New("election: term resigned")
	// ErrHandOver is the cause of a term's end when it is handed over, by Transfer or because another
	// process asked for it. In the second case the leader keeps the claim until it has stopped its
	// work and resigned.
	ErrHandOver = errors.New("election: term handed over")
	// ErrNoCandidate: the process that should take over does not stand for election.
	ErrNoCandidate = errors.New("election: no such candidate")
	// ErrNotTaken: the process that should take over did not, and another did.
	ErrNotTaken = errors.New("election: not taken over")
	// ErrFenced: the term has ended, and another process may lead or have led. The write was refused
	// for that reason, unless the error also wraps [ErrUnknown].
	ErrFenced = errors.New("election: fenced")
	// ErrUnknown: the write may have been stored, or may still be stored later.
	ErrUnknown = errors.New("election: outcome unknown")
	// ErrTooLarge: the value is larger than [MaxState].
	ErrTooLarge = errors.New("election: value too large")
	// ErrNoLeader: nobody leads at the moment.
	ErrNoLeader = errors.New("election: no leader")
	// ErrTaken: another leads, and Try does not wait.
	ErrTaken = errors.New("election: another leads")
	// ErrConfig: a field of a Config is not usable. See [ConfigError].
	ErrConfig = errors.New("election: bad configuration")
	// ErrGivenUp: the processes that did the job have ended in the middle, [MaxAttempts] times in a row.
	ErrGivenUp = errors.New("election: job given up")
	// ErrNotBegun: a job returns an error that wraps ErrNotBegun if it could do nothing on this host, for example
	// because a program is missing. Then the next process does the job.
	ErrNotBegun = errors.New("election: job not begun")
	// ErrNameTaken: another job has the same name, and was done instead. See Config.Command.
	ErrNameTaken = errors.New("election: another job has this name")
	// ErrPeriodOver: a call has waited for its whole period. See [Election.Once].
	ErrPeriodOver = errors.New("election: the period is over")
	// ErrStep: the result or the note of a [Step] cannot be stored or read, or the step is used wrongly.
	ErrStep = errors.New("election: step")
	// ErrForeign: the election's key in the bucket holds a record that the fabric did not write. The
	// fabric does not overwrite it: remove it by hand. If somebody leads, the removal ends that term.
	// The next term begins after the longest lease of the fabric.
	ErrForeign = errors.New("election: foreign record")
)

// A NameError says which name was refused and why. Its fields are
//
//	Field  string // what the name was for
//	Name   string // the name as given
//	Reason string
type NameError = token.Error

// A ConfigError says which field of a Config cannot be used, and why. It wraps
// [ErrConfig].
type ConfigError struct {
	Field  string
	Reason string
}

func (e *ConfigError) Error() string { return "election: Config." + e.Field + ": " + e.Reason }
func (e *ConfigError) Unwrap() error { return ErrConfig }

// publicError turns an internal error into the public one.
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
	case e.host.Session.Leaving().Err() != nil && context.Cause(e.host.Session.Leaving()) != lease.ErrLeft:
		<-e.node.Context().Done() // the session has ended; so the node ends, too, and says why
		err = context.Cause(e.node.Context())
	}
	return fmt.Errorf("election %s: %w", e.cfg.Name, err)
}
