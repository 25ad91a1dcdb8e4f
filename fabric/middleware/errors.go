package middleware

import (
	"context"
	"errors"
	"fmt"

	"github.com/natsfabric/natsfabric/fabric"
)

// Errors that callers branch on with errors.Is.
var (
	// ErrPanic means that a handler, or a sender's middleware, panicked. See [PanicError].
	ErrPanic = errors.New("middleware: panic")
	// ErrTimeout means that a [Timeout] expired. It wraps context.DeadlineExceeded.
	ErrTimeout = fmt.Errorf("middleware: time limit: %w", context.DeadlineExceeded)
	// ErrThrottled means that a [Throttle] with Reject refused the message.
	ErrThrottled = errors.New("middleware: throttled")
	// ErrDuplicate means that [Dedup] found that the request was already handled. The earlier reply is not
	// stored.
	ErrDuplicate = errors.New("middleware: duplicate")
	// ErrKeyReused means that [Dedup] has handled a message with the same key and other content.
	ErrKeyReused = errors.New("middleware: the key was used for a message with other content; give each message its own key")
)

// These are the Codes of the [fabric.RemoteError] that a sender gets for these errors.
const (
	CodePanic     = "Panic"
	CodeTimeout   = "Timeout"
	CodeThrottled = "Throttled"
	CodeDuplicate = "Duplicate"
	CodeKeyReused = "KeyReused"
)

var codes = map[error]string{
	ErrPanic:     CodePanic,
	ErrTimeout:   CodeTimeout,
	ErrThrottled: CodeThrottled,
	ErrDuplicate: CodeDuplicate,
	ErrKeyReused: CodeKeyReused,
}

// A PanicError is a recovered panic. It wraps [ErrPanic]. Senders get its text, so the text does not
// contain the Value.
type PanicError struct {
	Value any
	Stack []byte
}

// Error says that there was a panic.
func (e *PanicError) Error() string { return "internal error: panic" }

// Unwrap returns [ErrPanic], and the Value if it is an error.
func (e *PanicError) Unwrap() []error {
	if err, ok := e.Value.(error); ok {
		return []error{ErrPanic, err}
	}
	return []error{ErrPanic}
}

// A codedError adds a code to err, by which the sender recognizes the error. Its text is that of err.
type codedError struct {
	err  error
	code string
}

func (c codedError) Error() string { return c.err.Error() }
func (c codedError) Unwrap() []error {
	return []error{&fabric.RemoteError{Code: c.code, Message: c.err.Error()}, c.err}
}

// withCode adds the code of category to err, which wraps category.
func withCode(err, category error) error { return codedError{err, codes[category]} }

// restoreSentinel wraps a remote error in the sentinel error that its code stands for.
func restoreSentinel(err error) error {
	if e, ok := errors.AsType[*fabric.RemoteError](err); ok && e.PID != "" {
		for category, code := range codes {
			if code == e.Code {
				return fmt.Errorf("%w: %w", category, err)
			}
		}
	}
	return err
}

// stripRelayedCode removes the code from an error that the handler received from a third process. That code
// describes the handler's own request, not the message that is being handled.
func stripRelayedCode(err error) error {
	if e, ok := errors.AsType[*fabric.RemoteError](err); ok && e.PID != "" {
		for _, code := range codes {
			if code == e.Code {
				return codedError{err, ""}
			}
		}
	}
	return err
}
