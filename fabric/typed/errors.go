package typed

import (
	"errors"
	"fmt"
	"reflect"

	"github.com/natsfabric/natsfabric/fabric"
)

// Callers branch on these errors with errors.Is. If the other process has refused the value, the error also
// wraps a [*fabric.RemoteError] with the Code that belongs to it.
var (
	// ErrUnknownType means that the receiver has no handler for the type, or that the reply is not of the
	// type that the caller expects.
	ErrUnknownType = errors.New("typed: unknown type")
	// ErrUnknownCodec means that the receiver does not accept the codec, or that the caller does not accept
	// the codec of the reply.
	ErrUnknownCodec = errors.New("typed: unknown codec")
	// ErrDecode means that the bytes do not encode a value of the type.
	ErrDecode = errors.New("typed: cannot decode")
	// ErrEncode means that the value cannot be encoded. If the error has a Code, the request was handled
	// and its reply could not be encoded. Otherwise nothing was sent.
	ErrEncode = errors.New("typed: cannot encode")
)

// These are the Codes of the [fabric.RemoteError] with which a message is refused.
const (
	CodeUnknownType  = "UnknownType"
	CodeUnknownCodec = "UnknownCodec"
	CodeDecode       = "DecodeFailed"
	CodeEncode       = "EncodeFailed"
)

// codes has the code for each error.
var codes = map[error]string{
	ErrUnknownType:  CodeUnknownType,
	ErrUnknownCodec: CodeUnknownCodec,
	ErrDecode:       CodeDecode,
	ErrEncode:       CodeEncode,
}

// A TypeError says why a type cannot be handled.
type TypeError struct {
	Type   reflect.Type
	Reason string
}

// Error names the type and the reason.
func (e *TypeError) Error() string { return fmt.Sprintf("typed: type %v: %s", e.Type, e.Reason) }

// A refusalError is an error of this package that is sent to the peer with its code. Its text leaves out
// what the code already says.
type refusalError struct {
	category error
	remote   fabric.RemoteError
}

func refuse(category error, format string, args ...any) error {
	return &refusalError{category, fabric.RemoteError{Code: codes[category], Message: fmt.Sprintf(format, args...)}}
}

func (r *refusalError) Error() string   { return r.remote.Message }
func (r *refusalError) Unwrap() []error { return []error{r.category, &r.remote} }

// A relayedError is an error that the handler received from a third process. It is passed on without its
// code, because that code describes the handler's own request, not the message that is being handled.
type relayedError struct{ err error }

func (r relayedError) Error() string { return r.err.Error() }
func (r relayedError) Unwrap() []error {
	return []error{&fabric.RemoteError{Message: r.err.Error()}, r.err}
}

func stripRelayedCode(err error) error {
	if e, ok := errors.AsType[*fabric.RemoteError](err); ok && e.PID != "" && categoryOf(e.Code) != nil {
		return relayedError{err}
	}
	return err
}

// categoryOf returns the error that belongs to a code, or nil if the code is not one of this package.
func categoryOf(code string) error {
	for category, c := range codes {
		if c == code {
			return category
		}
	}
	return nil
}

// restoreSentinel wraps a remote error in the sentinel error that its code stands for. name is the type
// that was sent.
func restoreSentinel(err error, name string) error {
	if e, ok := errors.AsType[*fabric.RemoteError](err); ok {
		if category := categoryOf(e.Code); category != nil {
			return fmt.Errorf("%w: %s: %w", category, name, err)
		}
	}
	return err
}

// asLocalError turns a refusalError into an error for a caller in this process.
func asLocalError(err error, name string) error {
	if r, ok := errors.AsType[*refusalError](err); ok {
		return fmt.Errorf("%w: %s: %s", r.category, name, r.remote.Message)
	}
	return err
}
