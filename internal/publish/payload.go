package publish

import (
	"context"

	"github.com/natsfabric/natsfabric/internal/wire"
)

// MaxPayload returns the size of the largest publish that the server takes. If a publish is larger, the
// server closes the connection for good. On a new connection, the server tells the limit of the account or
// user so late that something may have been published before. Until then, the limit of the last connection
// holds.
func (pub *Publisher) MaxPayload() int64 { return min(pub.maxPayload.Load(), pub.nc.MaxPayload()) }

// refreshMaxPayload updates the limit that MaxPayload returns, after the connection was replaced.
func (pub *Publisher) refreshMaxPayload() {
	number := pub.nc.Stats().Reconnects
	ctx, cancel := context.WithTimeout(pub.ctx, pub.cfg.Timeout)
	defer cancel()
	if err := pub.nc.FlushWithContext(ctx); err != nil {
		return // there will be another connection, or the limit stays
	}
	if limit := pub.nc.MaxPayload(); pub.nc.Stats().Reconnects == number {
		pub.maxPayload.Store(limit)
	}
}

const (
	// minPart bytes fit in one publish on every server that a fabric works with.
	minPart = 4 << 10
	// MinPayload is the smallest max_payload that a fabric works with. A frame of small messages fits.
	MinPayload = 16 << 10
)

// PartSize returns the size of the parts of a large message.
func (pub *Publisher) PartSize() int {
	limit := int(pub.MaxPayload())
	return max(min(wire.MaxPart, limit-limit/4), minPart)
}

// FitsOnePart reports whether n bytes go in one part.
func (pub *Publisher) FitsOnePart(n int) bool { return n <= minPart || n <= pub.PartSize() }
