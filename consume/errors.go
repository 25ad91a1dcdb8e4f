package consume

import (
	"errors"

	"github.com/natsfabric/natsfabric/internal/token"
)

// Errors that callers branch on with errors.Is.
var (
	// ErrConfig: a field of a Config is not usable. See [ConfigError].
	ErrConfig = errors.New("consume: bad configuration")
	// ErrMismatch: the members of the group consume another stream, or have another KeyToken, or the group
	// does not belong to this package.
	ErrMismatch = errors.New("consume: the group consumes something else")
	// ErrNoStream: there is no such stream.
	ErrNoStream = errors.New("consume: no such stream")
	// ErrNotAtomic: the stream of Config.Output cannot store several messages at once. Without that,
	// outputs would not be stored exactly once.
	ErrNotAtomic = errors.New("consume: no atomic publishing")
	// ErrNoGroup: no group with that name has stored any progress.
	ErrNoGroup = errors.New("consume: no such group")
	// ErrLost is the cause when a handler's context ends because this member has not renewed its lease in
	// time. Another member may have the partition.
	ErrLost = errors.New("consume: partition lost")
	// ErrCrashed is why a message is skipped that has ended the processes which handled it. A handler that lets another
	// process do the work returns it, wrapped or not, if that process has died. This counts as a crash: the message is not
	// skipped unless it ran alone.
	ErrCrashed = errors.New("consume: the process ended while it handled the message")
	// ErrSkipped is why a message is skipped after [SkipMessage], and the cause when its handler's context ends.
	ErrSkipped = errors.New("consume: skipped on request")
	// ErrNoMessage: there is no such message to skip or to retry.
	ErrNoMessage = errors.New("consume: no such message")
	// ErrPending: the request to skip or to retry a message is stored, and no member has done it yet.
	ErrPending = errors.New("consume: the request waits for the group")
	// ErrHandled: Handle was called before.
	ErrHandled = errors.New("consume: Handle can be called once")
)

// A NameError says which name was refused and why. Its fields are
//
//	Field  string // what the name was for
//	Name   string // the name as given
//	Reason string
type NameError = token.Error

// A ConfigError says which field of a Config cannot be used, and why. It wraps [ErrConfig].
type ConfigError struct {
	Field  string
	Reason string
}

func (e *ConfigError) Error() string { return "consume: Config." + e.Field + ": " + e.Reason }
func (e *ConfigError) Unwrap() error { return ErrConfig }
