package publish

import (
	"slices"
	"sync"
	"sync/atomic"
)

// A flushTracker detects that a broken connection may have lost one-way messages. That is the case if they
// were published on a different connection than the next flush marker. Connections are identified by
// nats.go's reconnect count.
type flushTracker struct {
	dirty atomic.Bool // one-way messages were sent since the last marker

	mu        sync.Mutex // guards the fields below
	firstConn uint64     // if dirty, the connection of the first such message
	markers   []flushMarker
}

// A flushMarker is a marker that was sent and has not come back.
type flushMarker struct {
	id, conn  uint64
	dirty     bool   // one-way messages were sent between the previous marker and this one
	firstConn uint64 // the connection of the first such message
}

// maxMarkers limits the markers that are remembered.
const maxMarkers = 1024

// recordFirstSend records the connection of the first one-way message after a marker.
func (t *flushTracker) recordFirstSend(conn uint64) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if !t.dirty.Load() {
		t.firstConn = conn
		t.dirty.Store(true)
	}
}

// recordMarker records a marker that is about to be sent. Beyond maxMarkers the oldest is dropped, and the
// next marker takes over its messages.
func (t *flushTracker) recordMarker(id, conn uint64) {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.markers = append(t.markers, flushMarker{id, conn, t.dirty.Load(), t.firstConn})
	t.dirty.Store(false)
	if len(t.markers) > maxMarkers {
		if m := t.markers[0]; m.dirty {
			t.markers[1].dirty, t.markers[1].firstConn = true, m.firstConn
		}
		t.markers = t.markers[1:]
	}
}

// resolveMarker reports whether a connection broke between a one-way message and the marker with the given
// id. It forgets that marker and all earlier ones.
func (t *flushTracker) resolveMarker(id uint64) (broken bool) {
	t.mu.Lock()
	defer t.mu.Unlock()
	i := slices.IndexFunc(t.markers, func(m flushMarker) bool { return m.id == id })
	for _, m := range t.markers[:i+1] {
		broken = broken || m.dirty && m.firstConn != t.markers[i].conn
	}
	t.markers = slices.Delete(t.markers, 0, i+1)
	return broken
}

// hasUnflushed reports whether any one-way message is not yet covered by a marker that came back.
func (t *flushTracker) hasUnflushed() bool {
	t.mu.Lock()
	defer t.mu.Unlock()
	return t.dirty.Load() || slices.ContainsFunc(t.markers, func(m flushMarker) bool { return m.dirty })
}

// hasUnflushedBefore is like hasUnflushed, but only for messages on connections before conn.
func (t *flushTracker) hasUnflushedBefore(conn uint64) bool {
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.dirty.Load() && t.firstConn < conn {
		return true
	}
	return slices.ContainsFunc(t.markers, func(m flushMarker) bool { return m.dirty && m.firstConn < conn })
}
