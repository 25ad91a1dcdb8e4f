package gap

import (
	"sync"

	"github.com/natsfabric/natsfabric/internal/protocol/wire"
)

// A Process identifies a publisher. The PID alone does not, because a process can restart under it,
// and a passive node may share it.
type Process struct{ PID, Nonce string }

// A Tally has the IDs that one reader of subscriptions has got, until a report accounts for them.
// The zero value is ready, and safe for concurrent use.
type Tally struct {
	mu       sync.Mutex // guards arrivals and its values
	arrivals map[sourceKey]*arrivals
}

// A Source is one publisher on one topic, as one [Tally] knows it. The reader keeps it between the
// messages, which saves a lookup for each. There may be several Sources with the same names.
type Source struct {
	key sourceKey
	// cached is the entry of Tally.arrivals that took the last message. Tally.mu guards it.
	cached *arrivals
}

// NewSource returns the Source of a publisher's messages to a topic.
func NewSource(topic string, from Process) Source {
	return Source{key: sourceKey{topic: topic, from: from}}
}

type sourceKey struct {
	topic string
	from  Process
}

// arrivals are the unreported messages of one source. They have IDs exactly while they are in
// Tally.arrivals, which tells a Source whether its cached entry is still valid.
type arrivals struct {
	ids   []wire.ShortID // in the order of arrival
	swept int            // how many of the ids were there at the last sweep
}

// Add records a message. It does not block.
func (t *Tally) Add(src *Source, id uint64) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if src.cached == nil || len(src.cached.ids) == 0 {
		src.cached = t.entry(src.key)
	}
	src.cached.ids = append(src.cached.ids, wire.ShortenID(id))
}

// entry returns the arrivals of a source, which may be new. The caller holds t.mu, and adds an ID.
func (t *Tally) entry(key sourceKey) *arrivals {
	a := t.arrivals[key]
	if a == nil {
		if t.arrivals == nil {
			t.arrivals = map[sourceKey]*arrivals{}
		}
		a = new(arrivals)
		t.arrivals[key] = a
	}
	return a
}

// remove forgets a source, and frees its IDs even if a Source still has a. The caller holds t.mu.
func (t *Tally) remove(key sourceKey, a *arrivals) {
	a.ids = nil
	delete(t.arrivals, key)
}

// take reports whether the whole run has arrived. If so, it forgets the run and all earlier IDs.
//
// A program may choose IDs that repeat. take uses the earliest match, which is never later than the
// true one, and a failed search forgets nothing. So repeated IDs cause no false alarm.
func (t *Tally) take(topic string, from Process, run wire.TopicRun) bool {
	t.mu.Lock()
	defer t.mu.Unlock()
	key := sourceKey{topic: topic, from: from}
	a := t.arrivals[key]
	if a == nil || uint64(run.Count) > uint64(len(a.ids)) {
		return false
	}

	count := int(run.Count)
	for end := count; end <= len(a.ids); end++ {
		if a.ids[end-count] != run.First || a.ids[end-1] != run.Last {
			continue
		}
		a.ids = a.ids[end:]
		a.swept = max(a.swept-end, 0)
		if len(a.ids) == 0 {
			t.remove(key, a)
		}
		return true
	}
	return false
}

// sweep forgets the IDs that have been there since the previous sweep. No report claims the
// messages of a plain NATS client or of release 0.23.0.
func (t *Tally) sweep() {
	t.mu.Lock()
	defer t.mu.Unlock()
	for key, a := range t.arrivals {
		a.ids = a.ids[a.swept:]
		a.swept = len(a.ids)
		if len(a.ids) == 0 {
			t.remove(key, a)
		}
	}
}

// reset forgets all IDs.
func (t *Tally) reset() {
	t.mu.Lock()
	defer t.mu.Unlock()
	for key, a := range t.arrivals {
		t.remove(key, a)
	}
	t.arrivals = nil // an emptied map would keep its memory
}
