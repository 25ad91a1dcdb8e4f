// Package errdefs defines the errors that several layers return. Packages fabric and embedded export them
// and document them. This package imports nothing from the module, so that every layer can import it.
package errdefs

import (
	"errors"
	"fmt"
)

// Errors from messaging and from the connection.
var (
	ErrTooLarge     = errors.New("fabric: message too large")
	ErrDisconnected = errors.New("fabric: disconnected from NATS (check the server and the network)")
	ErrClosed       = errors.New("fabric: node closed")
	ErrConnClosed   = errors.New("fabric: connection closed")
	ErrConnect      = errors.New("fabric: cannot connect")
	ErrOldServer    = errors.New("fabric: server too old")
	ErrLimit        = errors.New("fabric: limit of the NATS user")

	ErrUnreachable    = errors.New("fabric: peer unreachable")
	ErrInboxFull      = errors.New("fabric: inbox full")
	ErrUnknownOutcome = errors.New("fabric: outcome unknown")
	ErrMailboxFull    = errors.New("fabric: mailbox full")
	ErrNoMail         = errors.New("fabric: mail stream not available")

	ErrStreamAborted  = errors.New("fabric: stream aborted")
	ErrStreamStalled  = errors.New("fabric: stream stalled")
	ErrTooManyStreams = errors.New("fabric: too many streams")
)

// Errors from an embedded server. They are defined here so that the command's packages can match them without
// linking the server.
var (
	ErrServerConfig = errors.New("embedded: invalid configuration")
	ErrUnprotected  = errors.New("embedded: the server would be unprotected")
	ErrStore        = errors.New("embedded: store directory not usable")
	ErrStoreInUse   = errors.New("embedded: store directory in use by another server")
	ErrStoreMode    = errors.New("embedded: store of another kind of server")
	ErrStoreName    = errors.New("embedded: store of another cluster member")
	ErrAddrInUse    = errors.New("embedded: address in use")
)

// ErrPermission means that the NATS user lacks a permission that the operation needs.
var ErrPermission = errors.New("fabric: permission denied")

// A PermissionError names the subject that the server's permissions refuse. It
// wraps [ErrPermission].
type PermissionError struct {
	Op      string // "publish" or "subscribe"
	Subject string
}

func (e *PermissionError) Error() string {
	return fmt.Sprintf("%v: allow %s %q", ErrPermission, e.Op, e.Subject)
}
func (e *PermissionError) Unwrap() error { return ErrPermission }

// Sentinel is like errors.New, but the result also matches category.
func Sentinel(text string, category error) error { return &sentinel{text, category} }

type sentinel struct {
	text     string
	category error
}

func (e *sentinel) Error() string        { return e.text }
func (e *sentinel) Is(target error) bool { return target == e.category }
