// Package fault has the errors that several layers return. Packages fabric and embedded give them to
// users, and document them there. The package imports nothing of this module.
package fault

import (
	"errors"
	"fmt"
)

// The errors of messages and of the connection.
var (
	ErrTooLarge     = errors.New("fabric: message too large")
	ErrDisconnected = errors.New("fabric: disconnected")
	ErrClosed       = errors.New("fabric: node closed")
	ErrConnClosed   = errors.New("fabric: connection closed")
	ErrConnect      = errors.New("fabric: cannot connect")
	ErrLimit        = errors.New("fabric: limit of the NATS user")

	ErrUnknownOutcome = errors.New("fabric: outcome unknown")
	ErrMailboxFull    = errors.New("fabric: mailbox full")
	ErrNoMail         = errors.New("fabric: mail stream not available")

	ErrStreamAborted = errors.New("fabric: stream aborted")
	ErrStreamStalled = errors.New("fabric: stream stalled")
)

// The errors of an embedded server. The command tells them apart without linking a server into each of its packages.
var (
	ErrServerConfig = errors.New("embedded: invalid configuration")
	ErrUnprotected  = errors.New("embedded: address beyond loopback without credentials and TLS")
	ErrStore        = errors.New("embedded: store directory not usable")
	ErrStoreInUse   = errors.New("embedded: store directory in use by another server")
	ErrStoreMode    = errors.New("embedded: store of another kind of server")
	ErrAddrInUse    = errors.New("embedded: address in use")
)

// ErrPermission: the server's permissions do not allow what is needed.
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
