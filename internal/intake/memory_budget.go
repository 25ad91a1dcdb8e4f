package intake

import (
	"sync"
)

// A memoryBudget limits the bytes of messages in parts, both incomplete ones and those in the inbox. The
// full size of a message is reserved when its first part arrives, so every message that was started can be
// completed.
type memoryBudget struct {
	limit int64

	mu      sync.Mutex // guards the fields below
	used    int64
	waiting []*Link // links whose reservation failed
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

// reserved returns the bytes in use.
func (m *memoryBudget) reserved() int64 {
	m.mu.Lock()
	defer m.mu.Unlock()
	return m.used
}

// free releases n bytes, and tells the senders that wait for memory to resume. It locks no link, because
// the caller may hold a link's lock.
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
