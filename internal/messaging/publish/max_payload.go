package publish

import (
	"context"

	"github.com/natsfabric/natsfabric/internal/protocol/wire"
)

// MaxPayload returns the size of the largest publish that the server accepts. Exceeding it makes the server
// close the connection permanently. After a reconnect, the server announces the account's or user's limit
// only after publishing has resumed, so the previous connection's limit applies until then.
func (pub *Publisher) MaxPayload() int64 { return min(pub.cachedMaxPayload(), pub.nc.MaxPayload()) }

// cachedMaxPayload is MaxPayload without the connection's lock, once the limit is known. It is
// unknown, and 0, if a borrowed connection had not yet reached its server when New was called.
func (pub *Publisher) cachedMaxPayload() int64 {
	if pub.maxPayload.Load() == 0 {
		pub.maxPayload.CompareAndSwap(0, pub.nc.MaxPayload())
	}
	return pub.maxPayload.Load()
}

// refreshMaxPayload updates MaxPayload after a reconnect.
func (pub *Publisher) refreshMaxPayload() {
	number := pub.nc.Stats().Reconnects
	ctx, cancel := context.WithTimeout(pub.ctx, pub.cfg.Timeout)
	defer cancel()
	if err := pub.nc.FlushWithContext(ctx); err != nil {
		return // keep the old limit; the next reconnect tries again
	}
	if limit := pub.nc.MaxPayload(); pub.nc.Stats().Reconnects == number {
		pub.maxPayload.Store(limit)
	}
}

const (
	// minPart bytes fit in one publish on every server that a fabric works with.
	minPart = 4 << 10
	// MinPayload is the smallest max_payload that a fabric supports. It holds a frame of small messages.
	MinPayload = 16 << 10
)

// PartSize returns the usual size of the parts of a large message.
func (pub *Publisher) PartSize() int {
	limit := int(pub.MaxPayload())
	return max(min(wire.MaxPart, limit-limit/4), minPart)
}

// FitsOnePart reports whether n bytes can be sent without splitting them.
func (pub *Publisher) FitsOnePart(n int) bool { return n <= minPart || n <= pub.PartSize() }
