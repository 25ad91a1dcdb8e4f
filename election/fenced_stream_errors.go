package election

import (
	"context"
	"errors"
	"fmt"
	"slices"

	"github.com/nats-io/nats.go"
)

// isPermanentSendError reports whether nats.go will never send the message. An earlier attempt may still
// have been sent.
func isPermanentSendError(err error) bool {
	return slices.ContainsFunc([]error{
		nats.ErrMaxPayload, nats.ErrBadSubject, nats.ErrBadHeaderMsg, nats.ErrHeadersNotSupported,
		nats.ErrConnectionDraining, nats.ErrConnectionClosed,
	}, func(target error) bool { return errors.Is(err, target) })
}

// isUnsent reports whether err proves that nats.go did not send the message.
// [nats.ErrConnectionClosed] and [nats.ErrDisconnected] do not prove it: they also end requests
// that were sent.
func isUnsent(err error) bool {
	if errors.Is(err, nats.ErrConnectionClosed) {
		return false
	}
	return isPermanentSendError(err) || errors.Is(err, nats.ErrReconnectBufExceeded)
}

// checkConnected returns an error if nothing should be sent now. While it is disconnected, nats.go would
// buffer the message, which might then be stored after the stream's duplicate window has passed.
func (p *StreamPublisher) checkConnected(ctx context.Context) error {
	nc := p.js.Conn()
	switch {
	case ctx.Err() != nil:
		return context.Cause(ctx)
	case nc.IsClosed():
		return nats.ErrConnectionClosed
	case !nc.IsConnected():
		return nats.ErrDisconnected
	}
	return nil
}

// wrapUnknown makes err wrap [ErrUnknown] if an attempt may have been stored.
func wrapUnknown(err error, maybeStored bool) error {
	if maybeStored {
		return fmt.Errorf("%w: %w", ErrUnknown, err)
	}
	return err
}
