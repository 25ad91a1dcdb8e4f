package publish

import (
	"slices"
	"sync/atomic"
	"time"

	"github.com/natsfabric/natsfabric/internal/protocol/wire"
)

// An offlineBuffer holds packets while the connection is down, until their TTL expires. It does no I/O and
// reads no clock. Publisher.mu guards all fields except active, which is atomic.
type offlineBuffer struct {
	maxMessages int
	maxBytes    int64

	packets []*packet
	n       int   // number of messages
	bytes   int64 // their total size
	// active is true from when a message is buffered until the last buffered message has been published. It
	// keeps the lock-free path of Post from overtaking them.
	active atomic.Bool
}

// put buffers p and returns true, if p may be buffered and there is space.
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
	b.packets = nil
	b.n = 0
	b.bytes = 0
	return all
}

// removeExpired removes and returns the packets whose TTL has passed.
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
