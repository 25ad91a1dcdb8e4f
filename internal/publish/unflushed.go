package publish

import (
	"slices"
	"sync"
	"sync/atomic"
)

// flushTracker knows which messages may be lost because a connection broke: those that await nothing and were
// published on another connection than the flush marker behind them. Connections have numbers.
type flushTracker struct {
	dirty atomic.Bool // such messages were sent since the last marker

	mu        sync.Mutex // guards the fields below
	firstConn uint64     // if some: the connection of the first of them
	markers   []flushMarker
}

// A flushMarker is a marker that was sent and is not answered.
type flushMarker struct {
	id, conn  uint64
	dirty     bool   // messages that await nothing were sent between the marker before and this one
	firstConn uint64 // the connection of the first of them
}

// maxMarkers bounds the markers that are remembered.
const maxMarkers = 1024

// recordFirstSend notes the first message after a marker that awaits nothing.
func (t *flushTracker) recordFirstSend(conn uint64) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if !t.dirty.Load() {
		t.firstConn = conn
		t.dirty.Store(true)
	}
}

// recordMarker notes that a marker is sent next. If there are more than maxMarks, the oldest is dropped. The
// messages before it then count for the next marker.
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

// resolveMarker reports whether a connection broke between a message that awaits nothing and the marker with an
// id. It forgets what was sent before that marker.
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

// hasUnflushed reports whether messages that await nothing have no answered marker behind them.
func (t *flushTracker) hasUnflushed() bool {
	t.mu.Lock()
	defer t.mu.Unlock()
	return t.dirty.Load() || slices.ContainsFunc(t.markers, func(m flushMarker) bool { return m.dirty })
}
