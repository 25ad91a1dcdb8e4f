package kv

import (
	"maps"
	"time"
)

// maxHold limits how long the changes of a set wait for the read of a long value.
const maxHold = time.Second

// A changeHold keeps short values from overtaking a long value that was written before them. The
// notification of a short value has the whole record, whereas a long value must be read first.
// Without the hold, a watch would show a new version number beside the old data.
//
// The mutex of its watchCache guards a changeHold. The zero value holds nothing.
type changeHold struct {
	awaited map[string]uint64 // by key: the revision of a long value that is being read
	since   time.Time         // when the first change was held; zero if none is
	timer   *time.Timer       // ends the hold; nil if there is none
}

// await notes that the record of key at revision rev must be read.
func (h *changeHold) await(key string, rev uint64) {
	if h.awaited == nil {
		h.awaited = map[string]uint64{}
	}
	h.awaited[key] = max(h.awaited[key], rev)
}

// holds reports whether the changes must wait, given the known records. If so, it arranges for wake
// to be called when they have waited for maxHold.
func (h *changeHold) holds(known map[string]Entry, wake func()) bool {
	maps.DeleteFunc(h.awaited, func(key string, rev uint64) bool { return known[key].Rev >= rev })
	expired := h.timer != nil && time.Since(h.since) >= maxHold
	if len(h.awaited) == 0 || expired {
		h.end()
		return false
	}

	if h.timer == nil {
		h.since = time.Now()
		h.timer = time.AfterFunc(maxHold, wake)
	}
	return true
}

func (h *changeHold) end() {
	if h.timer != nil {
		h.timer.Stop()
	}
	*h = changeHold{}
}
