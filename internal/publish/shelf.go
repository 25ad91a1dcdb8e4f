package publish

import (
	"slices"
	"sync/atomic"
	"time"

	"github.com/natsfabric/natsfabric/internal/wire"
)

// An offlineBuffer holds the parcels that wait for the connection. It does no I/O and reads no clock. The caller holds
// Publisher.mu, but for waits.
type offlineBuffer struct {
	maxMessages int
	maxBytes    int64

	packets []*packet
	n       int   // messages
	bytes   int64 // of them
	// active is true while messages wait for the connection, and until the last of them has been published. It
	// keeps Post from publishing a newer message before them.
	active atomic.Bool
}

// put keeps p for later, if its message may wait and there is room.
func (b *offlineBuffer) put(p *packet, now time.Time) bool {
	if p.msg.TTL <= 0 || p.msg.Kind.AwaitsReply() || p.msg.Kind == wire.KindFlush || p.link != nil ||
		b.n+p.n > b.maxMessages || b.bytes+int64(p.queuedSize()) > b.maxBytes {
		return false
	}
	if p.expires.IsZero() {
		p.expires = now.Add(p.msg.TTL)
	}
	b.packets = append(b.packets, p)
	b.n += p.n
	b.bytes += int64(p.queuedSize())
	b.active.Store(true)
	return true
}

func (b *offlineBuffer) empty() bool { return len(b.packets) == 0 }

// removeAll removes and returns everything.
func (b *offlineBuffer) removeAll() []*packet {
	all := b.packets
	b.packets, b.n, b.bytes = nil, 0, 0
	return all
}

// removeExpired removes and returns what has waited too long.
func (b *offlineBuffer) removeExpired(now time.Time) (expired []*packet) {
	b.packets = slices.DeleteFunc(b.packets, func(p *packet) bool {
		if now.Before(p.expires) {
			return false
		}
		expired = append(expired, p)
		b.n -= p.n
		b.bytes -= int64(p.queuedSize())
		return true
	})
	return expired
}
