package intake

import (
	"cmp"
	"errors"
	"fmt"
	"hash/crc32"
	"math"
	"time"

	"github.com/natsfabric/natsfabric/internal/protocol/window"
	"github.com/natsfabric/natsfabric/internal/protocol/wire"
)

// A partialMsg is a message that is being reassembled from its parts.
type partialMsg struct {
	item       wire.Item // the first part; once the buffer is allocated, Data has everything received so far
	total      int64
	started    time.Time // when the first part arrived
	parts      [][]byte  // parts that arrived before the buffer was allocated
	size       int64     // bytes received so far
	crc        uint32    // checksum of the bytes received so far
	discard    bool      // the message was rejected, so its parts are dropped
	prefaulted int       // how much of the buffer is backed by physical memory
}

var (
	errNoMemory = errors.New("no memory at the moment")
	errChecksum = errors.New("checksum does not match")
)

// addPart adds a.Item to the message that is being reassembled. It returns the message once it is complete.
// The caller holds l.mu.
func (l *Link) addPart(a *Arrival) (*partialMsg, error) {
	it := &a.Item
	if it.Kind != wire.KindPart {
		if err := l.beginPartial(a); err != nil {
			return nil, err
		}
	}
	p := l.partial
	if p == nil {
		return nil, nil // the part belongs to a message that was dropped
	}
	if !it.More && !it.HasCRC { // the sender aborted the message
		l.dropPartial()
		return nil, nil
	}
	crc := crc32.Update(p.crc, wire.Castagnoli, it.Data)
	if crc != it.CRC {
		return nil, errChecksum
	}
	p.crc = crc
	if p.discard {
		if !it.More {
			l.partial = nil
		}
		return nil, nil
	}
	p.size += int64(len(it.Data))
	if p.size > p.total {
		l.dropPartial()
		return nil, fmt.Errorf("more than the %d bytes announced", p.total)
	}
	p.add(it.Data, l.links.pool)
	if it.More {
		return nil, nil
	}
	if p.size != p.total {
		l.dropPartial()
		return nil, fmt.Errorf("%d of the %d bytes announced", p.size, p.total)
	}
	l.partial = nil // its memory stays reserved until the program receives it
	l.widen(p.total, l.lastActive.Sub(p.started))
	return p, nil
}

const (
	// minWidenRate is the transfer rate, in bytes per second, above which a window is widened. A sender
	// that does not measure the rate fills the whole window, and on a slow network that would delay lease
	// renewals.
	minWidenRate = 20e6
	// publishOverhead is the part of max_payload that is left for everything except the data.
	publishOverhead = 16 << 10
	// defaultMaxPayload is that of nats-server. It applies if Config.MaxPayload is unknown.
	defaultMaxPayload = 1 << 20
)

// widen enlarges the window if a message of the given size arrived quickly. The sender can then publish
// such messages whole, or in parts of up to max_payload, which is much cheaper for sender, server and
// receiver. All windows together grow by at most half of the inbox. The caller holds l.mu.
func (l *Link) widen(size int64, took time.Duration) {
	s := l.links
	maxPayload := cmp.Or(s.cfg.MaxPayload, defaultMaxPayload)
	more := 2*min(size+size/4, maxPayload-publishOverhead, s.cfg.Bytes/4) - l.extraWindow
	if more <= 0 || float64(size) < minWidenRate*took.Seconds() || l.win.Limit().Bytes < wire.MaxWindow {
		return
	}
	if s.widened.Add(more) > s.cfg.Bytes/2 {
		s.widened.Add(-more)
		return
	}
	l.extraWindow += more
	l.win.Widen(window.Grant{Bytes: uint64(more)})
}

// beginPartial starts to reassemble a message from its first part. The caller holds l.mu.
func (l *Link) beginPartial(a *Arrival) error {
	l.dropPartial() // the sender has abandoned any previous message
	p := &partialMsg{item: a.Item, started: l.lastActive, total: int64(min(a.Item.Total, 1<<62))}
	p.item.Data = nil
	if p.total > min(l.links.memory.limit, math.MaxInt) {
		p.discard, a.Result = true, TooLarge
	} else if !l.links.budgetFor(p.item.Kind).reserve(p.total, p.item.Kind, l) {
		if !l.dropsBroadcast(a) {
			return errNoMemory
		}
		p.discard, a.Result = true, Unwanted
	}
	l.partial = p
	return nil
}

// dropPartial discards the incomplete message, if there is one. The caller holds l.mu.
func (l *Link) dropPartial() {
	if p := l.partial; p != nil {
		l.partial = nil
		if !p.discard {
			l.links.budgetFor(p.item.Kind).free(p.total)
		}
	}
}

// add appends a part. The buffer for the whole message is allocated only when a quarter of the message has
// arrived, so that a sender cannot cause a large allocation just by announcing a size. From then on each
// part is copied on arrival, while it is still in the CPU cache.
func (p *partialMsg) add(part []byte, pool *bufferPool) {
	if p.item.Data == nil {
		if p.size < p.total/4 {
			p.parts = append(p.parts, part)
			return
		}
		data, used := pool.borrow(int(p.total))
		p.item.Data = data
		if used {
			p.prefaulted = cap(data)
		}
		for _, before := range p.parts {
			p.appendData(before)
		}
		p.parts = nil
	}
	p.appendData(part)
}

// prefaultAhead is how many bytes beyond the received data are faulted in ahead of time.
const prefaultAhead = 2 << 20

func (p *partialMsg) appendData(part []byte) {
	if end := len(p.item.Data) + len(part); end > p.prefaulted {
		from := p.prefaulted
		p.prefaulted = min(end+prefaultAhead, cap(p.item.Data))
		populate(p.item.Data[from:p.prefaulted])
	}
	p.item.Data = append(p.item.Data, part...)
}
