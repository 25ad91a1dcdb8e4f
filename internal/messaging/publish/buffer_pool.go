package publish

import (
	"bytes"
	"sync"

	"github.com/natsfabric/natsfabric/internal/protocol/wire"
)

// These pools recycle the frame buffers of links, because allocating a buffer costs more than copying the
// data. A buffer from largeFrames holds at least a part of wire.MaxPart bytes and its head.
var (
	smallFrames = sync.Pool{New: func() any { return newFrameBuffer(maxFrame) }}
	largeFrames = sync.Pool{New: func() any { return newFrameBuffer(wire.MaxPart + 512) }}
)

func newFrameBuffer(n int) *[]byte {
	b := make([]byte, 0, n)
	return &b
}

// release drops one reference to a link packet's buffer. After the last one, the buffer returns to its
// pool.
func (p *packet) release() {
	if p.refs.Add(-1) > 0 || p.buf == nil {
		return // without buf, data is the sender's memory, and borrowedBuf.release may be changing it right now
	}
	b := p.buf[:0]
	p.buf, p.data = nil, nil
	switch {
	case cap(b) == maxFrame:
		smallFrames.Put(&b)
	case cap(b) >= wire.MaxPart:
		largeFrames.Put(&b)
	}
}

// A borrowedBuf tracks the packets that point into the sender's memory while a message is sent in parts.
// These parts are published without a frame and without a copy, which saves memory and about 3 % of the
// time.
type borrowedBuf struct {
	packets []*packet  // guarded by Link.mu
	mu      sync.Mutex // held while the packets' data is read or replaced
}

// attach points p at the item's data if the item is a large part other than the last. Otherwise it returns
// false. b may be nil.
func (b *borrowedBuf) attach(p *packet, it *wire.Item) bool {
	if b == nil || it.Kind != wire.KindPart || !it.More || len(it.Data) <= wire.MaxPart/2 {
		return false
	}
	p.data, p.borrowed = it.Data, b
	b.packets = append(b.packets, p)
	return true
}

// release ends all use of the sender's memory. It copies the unacknowledged parts, which are at most one
// window, because they may have to be retransmitted.
func (b *borrowedBuf) release(l *Link) {
	if len(b.packets) == 0 {
		return
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	b.mu.Lock() // waits until no part is being published
	defer b.mu.Unlock()
	for _, p := range b.packets {
		if l.err != nil || p.lastSeq <= l.win.Acked() {
			p.data = nil
		} else {
			p.buf = append(*largeFrames.Get().(*[]byte), p.data...)
			p.data = p.buf
		}
	}
	b.packets = nil
}

// newFrame returns a frame with one item, to which more can be appended.
func newFrame(it *wire.Item) []byte {
	if len(it.Data) < maxFrame {
		return wire.AppendItem(make([]byte, 0, len(it.Data)+64), it)
	}
	if len(it.Data) > wire.MaxPart/2 {
		return wire.AppendItem(*largeFrames.Get().(*[]byte), it)
	}
	var head [256]byte
	// Unlike make, Join does not clear the memory that it fills.
	return bytes.Join([][]byte{wire.AppendHead(head[:0], it), it.Data}, nil)
}
