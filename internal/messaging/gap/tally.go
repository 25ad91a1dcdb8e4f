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
	arrivals map[source]*arrivals
}

// A source is one publisher on one topic.
type source struct {
	topic string
	from  Process
}

// arrivals are the unreported messages of one source.
type arrivals struct {
	ids   []wire.ShortID // in the order of arrival
	swept int            // how many of the ids were there at the last sweep
}

// Add records a message. It does not block.
func (t *Tally) Add(topic string, from Process, id uint64) {
	t.mu.Lock()
	defer t.mu.Unlock()
	key := source{topic: topic, from: from}
	a := t.arrivals[key]
	if a == nil {
		if t.arrivals == nil {
			t.arrivals = map[source]*arrivals{}
		}
		a = new(arrivals)
		t.arrivals[key] = a
	}
	a.ids = append(a.ids, wire.ShortenID(id))
}

// take reports whether the whole run has arrived. If so, it forgets the run and all earlier IDs.
//
// A program may choose IDs that repeat. take uses the earliest match, which is never later than the
// true one, and a failed search forgets nothing. So repeated IDs cause no false alarm.
func (t *Tally) take(topic string, from Process, run wire.TopicRun) bool {
	t.mu.Lock()
	defer t.mu.Unlock()
	key := source{topic: topic, from: from}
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
			delete(t.arrivals, key)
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
			delete(t.arrivals, key)
		}
	}
}

// reset forgets all IDs.
func (t *Tally) reset() {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.arrivals = nil
}
