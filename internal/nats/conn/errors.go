package conn

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net"

	"github.com/nats-io/nats.go"

	"github.com/natsfabric/natsfabric/internal/errdefs"
)

// Online returns an error if nothing can be published on nc now.
func Online(nc *nats.Conn) error {
	switch {
	case nc.IsConnected():
		return nil
	case nc.IsClosed():
		return WrapError(nats.ErrConnectionClosed)
	}
	return WithRefusal(nc, errdefs.ErrDisconnected)
}

// Flush waits until the server has processed everything that was sent on nc. ctx must have a deadline. If
// the connection breaks during the wait, the error wraps errdefs.ErrDisconnected; nats.go alone would
// report that the connection is permanently closed.
func Flush(ctx context.Context, nc *nats.Conn) error {
	err := nc.FlushWithContext(ctx)
	switch {
	case err == nil:
		return nil
	case ctx.Err() != nil:
		return context.Cause(ctx)
	case errors.Is(err, nats.ErrConnectionClosed) && !nc.IsClosed():
		return WithRefusal(nc, errdefs.ErrDisconnected)
	}
	return WrapError(err)
}

// WrapError wraps an error from nats.go in the matching error of package errdefs. If none matches, it
// returns err unchanged.
func WrapError(err error) error {
	if _, ok := errors.AsType[net.Error](err); ok {
		return fmt.Errorf("%w: %w", errdefs.ErrDisconnected, err) // the write failed
	}
	switch {
	case errors.Is(err, nats.ErrMaxPayload):
		return fmt.Errorf("%w: %w", errdefs.ErrTooLarge, err)
	case errors.Is(err, nats.ErrReconnectBufExceeded):
		return fmt.Errorf("%w: %w", errdefs.ErrDisconnected, disconnectedError{err})
	case errors.Is(err, nats.ErrConnectionReconnecting), errors.Is(err, nats.ErrDisconnected), errors.Is(err, io.ErrClosedPipe):
		return fmt.Errorf("%w: %w", errdefs.ErrDisconnected, err)
	case errors.Is(err, nats.ErrConnectionClosed), errors.Is(err, nats.ErrConnectionDraining),
		errors.Is(err, nats.ErrInvalidConnection):
		return fmt.Errorf("%w: %w: %w", errdefs.ErrClosed, errdefs.ErrConnClosed, err)
	}
	return err
}

// A disconnectedError replaces the text of nats.ErrReconnectBufExceeded, which would mislead because a node
// has no reconnect buffer.
type disconnectedError struct{ err error }

func (disconnectedError) Error() string   { return "NATS is unreachable" }
func (e disconnectedError) Unwrap() error { return e.err }

// PublishError is [WrapError] for a message of size bytes that could not be published on nc. limit is the
// server's max_payload. If the server refuses to let this process reconnect, the error includes the reason.
func PublishError(nc *nats.Conn, err error, size int, limit int64) error {
	if errors.Is(err, nats.ErrMaxPayload) {
		return fmt.Errorf("%w: %d bytes plus the header exceed the server's max_payload of %d", errdefs.ErrTooLarge, size, limit)
	}
	if err = WrapError(err); errors.Is(err, errdefs.ErrDisconnected) {
		return WithRefusal(nc, err)
	}
	return err
}

// reconnectRefusal returns the reason why a reachable server refuses to let the process reconnect, or nil.
// nats.go forgets the reason as soon as its next attempt reaches a server.
func reconnectRefusal(nc *nats.Conn) error {
	if err := nc.LastError(); !nc.IsConnected() && (IsPermanent(err) || IsConnLimit(err)) {
		return err
	}
	return nil
}

// WithRefusal returns err, which must wrap errdefs.ErrDisconnected. If the server refuses to let the
// process reconnect, or a certificate prevents that, the result also wraps the reason.
func WithRefusal(nc *nats.Conn, err error) error {
	if why := reconnectRefusal(nc); why != nil {
		return fmt.Errorf("%w: %w", err, why)
	}
	if why := nc.LastError(); !nc.IsConnected() && isCertificateFailure(why) {
		return fmt.Errorf("%w: %w", err, why)
	}
	return err
}
