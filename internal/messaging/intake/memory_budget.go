package intake

import (
	"slices"
	"sync"

	"github.com/natsfabric/natsfabric/internal/protocol/wire"
)

// A memoryBudget limits the bytes of messages in parts, both incomplete ones and those in the inbox. The
// full size of a message is reserved when its first part arrives, so every message that was started can be
// completed.
//
// Senders of one-way messages take turns for freed memory. If all were resumed, each would
// retransmit, and the nearest would always win. No memory is kept for a sender whose turn it is,
// because it may have crashed. So smaller messages can overtake a larger one indefinitely.
type memoryBudget struct {
	limit int64

	mu      sync.Mutex // guards the fields below
	used    int64
	waiting []memoryWaiter // the oldest first, and at most one for each link
}

// A memoryWaiter is a link whose reservation has failed.
type memoryWaiter struct {
	link *Link
	size int64
	// takesTurns is false if a caller waits with a timeout. If such messages took turns in an
	// overload, all of them would be late.
	takesTurns bool
}

// reserve reserves n bytes for a message on l. If they do not fit, it returns false, and l is
// resumed later.
func (m *memoryBudget) reserve(n int64, kind wire.Kind, l *Link) bool {
	m.mu.Lock()
	defer m.mu.Unlock()
	if m.used+n <= m.limit {
		m.used += n
		return true
	}

	w := memoryWaiter{link: l, size: n, takesTurns: kind == wire.KindSend}
	if i := m.waiterIndex(l); i >= 0 {
		m.waiting[i] = w
	} else {
		m.waiting = append(m.waiting, w)
	}
	return false
}

// waiterIndex returns the position of l in m.waiting, or -1. The caller holds m.mu.
func (m *memoryBudget) waiterIndex(l *Link) int {
	return slices.IndexFunc(m.waiting, func(w memoryWaiter) bool { return w.link == l })
}

// reserved returns the bytes in use.
func (m *memoryBudget) reserved() int64 {
	m.mu.Lock()
	defer m.mu.Unlock()
	return m.used
}

// free releases n bytes. It resumes the oldest waiters whose messages fit together, and all that
// take no turns. The caller may hold a link's lock.
func (m *memoryBudget) free(n int64) {
	var resumed []*Link
	var remaining []memoryWaiter
	m.mu.Lock()
	m.used -= n
	room := m.limit - m.used
	for _, w := range m.waiting {
		switch {
		case !w.takesTurns:
			resumed = append(resumed, w.link)
		case w.size <= room:
			room -= w.size
			resumed = append(resumed, w.link)
		default:
			remaining = append(remaining, w)
		}
	}
	m.waiting = remaining
	m.mu.Unlock()

	for _, l := range resumed {
		l.queueResume()
	}
}

// resumeIfFits resumes l out of turn if it waits for memory that is free. It runs for each probe,
// because the sender whose turn it was may have crashed, and free may then never be called again.
func (m *memoryBudget) resumeIfFits(l *Link) {
	m.mu.Lock()
	i := m.waiterIndex(l)
	fits := i >= 0 && m.used+m.waiting[i].size <= m.limit
	if fits {
		m.waiting = slices.Delete(m.waiting, i, i+1)
	}
	m.mu.Unlock()

	if fits {
		l.queueResume()
	}
}
