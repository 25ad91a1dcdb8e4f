package consume

import (
	"errors"

	"github.com/natsfabric/natsfabric/balance"
	"github.com/natsfabric/natsfabric/fabric"
	"github.com/natsfabric/natsfabric/internal/coordination/record/consumerecord"
	"github.com/natsfabric/natsfabric/internal/errdefs"
	"github.com/natsfabric/natsfabric/internal/names"
)

// Errors that callers branch on with errors.Is.
var (
	// ErrConfig means that a field of a Config is invalid. See [ConfigError].
	ErrConfig = errors.New("consume: bad configuration")
	// ErrMismatch means that the group consumes another stream or has another KeyToken, that
	// another group uses its Output.Progress, that the settings of its stream no longer fit it,
	// that its stored states would get other keys, or that it is a balance group that does not
	// belong to this package.
	ErrMismatch = errors.New("consume: the group consumes something else")
	// ErrNoStream means that a stream does not exist.
	ErrNoStream = errors.New("consume: no such stream")
	// ErrNotAtomic means that the stream of Config.Output does not support atomic publishing, which is
	// needed to store outputs exactly once.
	ErrNotAtomic = errors.New("consume: no atomic publishing")
	// ErrNoGroup means that there is no consumer group with that name.
	ErrNoGroup = errors.New("consume: no such group")
	// ErrLost is the cause with which a handler's context is canceled if this member has not renewed its
	// lease in time. Another member may have the partition.
	// It matches [fabric.ErrLost].
	ErrLost = errdefs.Sentinel("consume: partition lost", fabric.ErrLost)
	// ErrCrashed is the reason for skipping a message that has crashed the processes which handled it. A
	// handler that delegates to another process returns it, wrapped or not, if that process has crashed.
	// This counts as a crash, so the message is skipped only if it ran alone.
	ErrCrashed = errors.New(consumerecord.CrashedText)
	// ErrPermanent is for a handler to wrap in its error if the message can never succeed, as when
	// it cannot be parsed. The message is skipped at once, as if it had used up Config.Attempts,
	// even if Attempts is 0.
	ErrPermanent = errors.New("consume: permanent failure")
	// ErrNotBegun is for a handler to wrap in its error if it could not begin to handle the message because of a
	// fault of this host, such as a missing program. The message is retried after a backoff, and uses up no attempt.
	// After three such errors in a row, package status reports a problem, and the process is not ready.
	ErrNotBegun = errors.New("consume: handler not begun")
	// ErrSkipped is the reason for skipping a message after [SkipMessage], and the cause with which its
	// handler's context is canceled.
	ErrSkipped = errors.New("consume: skipped on request")
	// ErrNoMessage means that there is no such message to skip or to retry.
	ErrNoMessage = errors.New("consume: no such message")
	// ErrPending means that a request to skip or to retry a message is stored, but no member has carried it
	// out yet.
	ErrPending = errors.New("consume: the group has not carried out the request yet")
	// ErrUnlisted means that a group has skipped more messages than it lists, so that [RetrySkipped] has not retried the
	// older ones. Their sequences are in the header Fabric-Sequence of the dead letters, and in the members' logs.
	// [RetryMessage] accepts them, and [DismissWarnings] ends the error.
	ErrUnlisted = errors.New("consume: older skipped messages are not listed")
	// ErrInUse means that a group still has members. The error is a [*balance.InUseError], which names them.
	ErrInUse = balance.ErrInUse
	// ErrHandled means that Handle was called before.
	ErrHandled = errors.New("consume: Handle can be called only once")
)

// A NameError says which name was refused and why. Its fields are
//
//	Field  string // what the name was for
//	Name   string // the name as given
//	Reason string
type NameError = names.Error

// A ConfigError says which field of a Config cannot be used, and why. It wraps [ErrConfig].
type ConfigError struct {
	Field  string
	Reason string
}

func (e *ConfigError) Error() string { return "consume: Config." + e.Field + ": " + e.Reason }
func (e *ConfigError) Unwrap() error { return ErrConfig }
