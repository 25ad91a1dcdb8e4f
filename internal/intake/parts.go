package intake

import (
	"errors"
	"fmt"
	"hash/crc32"
	"sync"
	"time"

	"github.com/natsfabric/natsfabric/internal/wire"
)

// A partialMsg is a message of which some parts have come.
type partialMsg struct {
	item       wire.Item // the first part; once there is memory for the whole message, Data has all that came
	total      int64
	started    time.Time // when the first part came
	parts      [][]byte  // the parts that came before there was memory
	size       int64     // of the parts that came
	crc        uint32    // of the parts that came
	discard    bool      // the message was refused: its parts are dropped
	prefaulted int       // how much of the memory the system has provided
}

var (
	errNoMemory = errors.New("no memory at the moment")
	errChecksum = errors.New("checksum does not match")
)

// addPart takes in a.Item, a part of a message. With the last part it returns the message. The caller holds
// l.mu.
func (l *Link) addPart(a *Arrival) (*partialMsg, error) {
	it := &a.Item
	if it.Kind != wire.KindPart {
		if err := l.beginPartial(a); err != nil {
			return nil, err
		}
	}
	p := l.partial
	if p == nil {
		return nil, nil // the part is of a message that was dropped
	}
	if !it.More && !it.HasCRC { // its sender gave up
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
	if p.size += int64(len(it.Data)); p.size > p.total {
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
	l.partial = nil // its memory is given back when the program takes it
	l.widen(p.total, l.lastActive.Sub(p.started))
	return p, nil
}

const (
	// minWidenRate is the rate, in bytes a second, from which on a window is widened. A sender that does not measure the
	// rate fills all of the window, and the renewals of the lease wait behind that.
	minWidenRate = 20e6
	// publishOverhead is the part of a publish that is left for all but the data.
	publishOverhead = 16 << 10
)

// widen lets the sender publish further messages of this size whole, or in parts as large as the server takes, if the
// message has come fast. That costs all three processes much less. All windows together are widened by half of the
// inbox at most. The caller holds l.mu.
func (l *Link) widen(size int64, took time.Duration) {
	s := l.links
	more := 2*min(size+size/4, s.cfg.MaxPayload-publishOverhead, s.cfg.Bytes/4) - l.extraWindow
	if more <= 0 || float64(size) < minWidenRate*took.Seconds() || l.win.Limit().Bytes < wire.MaxWindow {
		return
	}
	if s.widened.Add(more) > s.cfg.Bytes/2 {
		s.widened.Add(-more)
		return
	}
	l.extraWindow += more
	l.win.Widen(uint64(more))
}

// beginPartial takes in the first part of a message. The caller holds l.mu.
func (l *Link) beginPartial(a *Arrival) error {
	l.dropPartial() // the sender gave up the message before
	p := &partialMsg{item: a.Item, started: l.lastActive, total: int64(min(a.Item.Total, 1<<62))}
	p.item.Data = nil
	if p.total > l.links.memory.limit {
		p.discard, a.Result = true, TooLarge
	} else if !l.links.memory.reserve(p.total, l) {
		return errNoMemory
	}
	l.partial = p
	return nil
}

// dropPartial drops the parts that came of an incomplete message. The caller holds l.mu.
func (l *Link) dropPartial() {
	if p := l.partial; p != nil {
		l.partial = nil
		if !p.discard {
			l.links.memory.free(p.total)
		}
	}
}

// add adds a part. The memory for the whole message is allocated when a quarter of it has come, so that
// nobody gets memory by announcing a size. From then on each part is copied as it comes, while it is in the
// processor's cache.
func (p *partialMsg) add(part []byte, pool *bufferPool) {
	if p.item.Data == nil {
		if p.size < p.total/4 {
			p.parts = append(p.parts, part)
			return
		}
		data, used := pool.borrow(int(p.total))
		if p.item.Data = data; used {
			p.prefaulted = cap(data)
		}
		for _, before := range p.parts {
			p.appendData(before)
		}
		p.parts = nil
	}
	p.appendData(part)
}

// prefaultAhead is how much memory is made ready beyond what has come.
const prefaultAhead = 2 << 20

func (p *partialMsg) appendData(part []byte) {
	if end := len(p.item.Data) + len(part); end > p.prefaulted {
		from := p.prefaulted
		p.prefaulted = min(end+prefaultAhead, cap(p.item.Data))
		populate(p.item.Data[from:p.prefaulted])
	}
	p.item.Data = append(p.item.Data, part...)
}

// A memoryBudget bounds the bytes of messages in parts: of those that are still coming, and of those that wait
// in the inbox. The memory for a whole message is reserved when its first part comes. So each message
// that began can be completed.
type memoryBudget struct {
	limit int64

	mu      sync.Mutex // guards the fields below
	used    int64
	waiting []*Link // links that were refused memory
}

func (m *memoryBudget) reserve(n int64, l *Link) bool {
	m.mu.Lock()
	defer m.mu.Unlock()
	if m.used+n <= m.limit {
		m.used += n
		return true
	}
	m.waiting = append(m.waiting, l)
	return false
}

// reserved returns how much is in use.
func (m *memoryBudget) reserved() int64 {
	m.mu.Lock()
	defer m.mu.Unlock()
	return m.used
}

// free gives n bytes back. The senders that wait for memory are then told that they may go on. free locks
// no link, because its caller may have one locked.
func (m *memoryBudget) free(n int64) {
	m.mu.Lock()
	m.used -= n
	waiting := m.waiting
	m.waiting = nil
	m.mu.Unlock()
	for _, l := range waiting {
		l.resume.Store(true)
		l.links.Acks.Add(l)
	}
}
