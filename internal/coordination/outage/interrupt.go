package outage

import (
	"context"
	"errors"
	"slices"

	"github.com/natsfabric/natsfabric/internal/errdefs"
)

// An interruptedError is the error of a call that has stopped waiting for the server. It has the
// text of err, and also matches the errors in added.
type interruptedError struct {
	err   error
	added []error
}

func (e *interruptedError) Error() string        { return e.err.Error() }
func (e *interruptedError) Unwrap() error        { return e.err }
func (e *interruptedError) Is(target error) bool { return slices.Contains(e.added, target) }

// explainInterruption applies one rule to a call that got no reply, at whichever of its steps that
// happened. The error matches that of the context if the context has ended, and
// errdefs.ErrUnknownOutcome if the call may have stored something. An error that callers may
// compare with == is left as it is.
func (c Call) explainInterruption(err error) error {
	is := func(target error) bool { return errors.Is(err, target) }
	ctxErr := c.ctx.Err()
	namesContext := ctxErr != nil && (is(ctxErr) || is(context.Cause(c.ctx)))
	unanswered := slices.ContainsFunc(timeoutErrors, is) || slices.ContainsFunc(connectionErrors, is)
	if !namesContext && !unanswered || c.isSentinel(err) {
		return err
	}

	var added []error
	writes := c.effect == EffectIfSent || c.effect == PossibleEffect
	if ctxErr != nil && !is(ctxErr) && (writes || !namesContext) {
		added = append(added, ctxErr)
	}
	nothingSent := is(errdefs.ErrDisconnected) || is(errdefs.ErrConnect)
	if writes && !nothingSent && !is(errdefs.ErrUnknownOutcome) {
		added = append(added, errdefs.ErrUnknownOutcome)
	}

	if len(added) == 0 {
		return err
	}
	return &interruptedError{err, added}
}

// ReportsDeadline is errors.Is for context.DeadlineExceeded, but ignores a match that
// [Call.Explain] has added. The command needs the difference, because an unanswered write has the
// exit code of a failure, and scripts may rely on that.
func ReportsDeadline(err error) bool {
	if _, interrupted := errors.AsType[*interruptedError](err); !interrupted {
		return errors.Is(err, context.DeadlineExceeded)
	}

	if joined, ok := err.(interface{ Unwrap() []error }); ok {
		return slices.ContainsFunc(joined.Unwrap(), ReportsDeadline)
	}
	return ReportsDeadline(errors.Unwrap(err))
}
