package publish

import (
	"bytes"
	"sync"

	"github.com/natsfabric/natsfabric/internal/wire"
)

// These pools keep empty frames of links, because fresh memory for each frame costs more than copying the
// data. A frame of largeFrames has room for a part of wire.MaxPart bytes and a head, or more.
var (
	smallFrames = sync.Pool{New: func() any { return newFrameBuffer(maxFrame) }}
	largeFrames = sync.Pool{New: func() any { return newFrameBuffer(wire.MaxPart + 512) }}
)

func newFrameBuffer(n int) *[]byte {
	b := make([]byte, 0, n)
	return &b
}

// release notes that one of the readers of p's frame is done with the frame. p is a parcel of a link. After
// the last reader, the frame is used again.
func (p *packet) release() {
	if p.refs.Add(-1) > 0 || p.buf == nil {
		return // without a frame, data is the memory of the sender, who may be taking it back just now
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

// A borrowedBuf is the memory of a message in parts, until its sender has the last part under way. The parts are
// published from this memory, without a frame. Copying them all would make sending take a thirtieth longer,
// and need more memory.
type borrowedBuf struct {
	packets []*packet  // guarded by Link.mu
	mu      sync.Mutex // held while the data of the parcels is read, or replaced
}

// attach makes p read an item from the sender's memory, if the item is a large part and not the
// last. Otherwise it returns false. x may be nil.
func (b *borrowedBuf) attach(p *packet, it *wire.Item) bool {
	if b == nil || it.Kind != wire.KindPart || !it.More || len(it.Data) <= wire.MaxPart/2 {
		return false
	}
	p.data, p.borrowed = it.Data, b
	b.packets = append(b.packets, p)
	return true
}

// release gives the memory back: nobody reads it any more. It copies the parts that are not acknowledged, a
// window at most, because they may have to be sent again.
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

// newFrame returns a frame of one item, which others may follow.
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
