package middleware

import (
	"context"
	"errors"
	"fmt"

	"github.com/natsfabric/natsfabric/fabric"
)

// Errors that callers branch on with errors.Is.
var (
	// ErrPanic: a handler, or middleware of a sender, panicked. See [PanicError].
	ErrPanic = errors.New("middleware: panic")
	// ErrTimeout: the time of a [Timeout] was over. The error also wraps context.DeadlineExceeded.
	ErrTimeout = fmt.Errorf("middleware: time limit: %w", context.DeadlineExceeded)
	// ErrThrottled: a [Throttle] with Reject refused the message.
	ErrThrottled = errors.New("middleware: throttled")
	// ErrDuplicate: [Dedup] has found that the request was handled before. The earlier answer is not kept.
	ErrDuplicate = errors.New("middleware: duplicate")
)

// These are the Codes of the [fabric.RemoteError] that a sender gets for these errors.
const (
	CodePanic     = "Panic"
	CodeTimeout   = "Timeout"
	CodeThrottled = "Throttled"
	CodeDuplicate = "Duplicate"
)

var codes = map[error]string{
	ErrPanic:     CodePanic,
	ErrTimeout:   CodeTimeout,
	ErrThrottled: CodeThrottled,
	ErrDuplicate: CodeDuplicate,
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

// codedError adds a code to err, by which the other process recognises the error. Its text is that of err.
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

// restoreSentinel adds the category of an answered error in front of err.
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

// stripRelayedCode removes the code of an error that a third process has answered to the handler. That code is about
// the handler's own message, and not about the message that is being handled.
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
