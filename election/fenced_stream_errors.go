package election

import (
	"context"
	"errors"
	"fmt"
	"slices"

	"github.com/nats-io/nats.go"
)

// isPermanentSendError reports whether nats.go will never send the message. An earlier attempt may have been
// sent all the same.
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

// checkConnected returns the reason if nothing can be sent now. While the connection is broken, nats.go
// would keep a message in its buffer. The message might then be stored when the stream no longer
// recognises it as a duplicate.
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

// wrapUnknown makes err wrap [ErrUnknown] if doubt is true: an attempt may have been stored.
func wrapUnknown(err error, maybeStored bool) error {
	if maybeStored {
		return fmt.Errorf("%w: %w", ErrUnknown, err)
	}
	return err
}
