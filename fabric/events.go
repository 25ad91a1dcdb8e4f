package fabric

import (
	"context"
	"iter"
	"slices"

	"github.com/natsfabric/natsfabric/internal/base/latest"
)

// maxBufferedEvents is how many events a slow reader of Events can fall behind.
const maxBufferedEvents = 256

// events is a log of the newest events, numbered from 0.
type events struct {
	log latest.Value[eventLog]
}

// An eventLog is an immutable snapshot of the log.
type eventLog struct {
	first int // the number of kept[0]
	kept  []Event
}

func (e *events) add(ev Event) {
	e.log.Update(func(l eventLog) (eventLog, bool) {
		kept := append(slices.Clip(l.kept), ev)
		drop := max(0, len(kept)-maxBufferedEvents)
		return eventLog{l.first + drop, kept[drop:]}, true
	})
}

// Events iterates over what happens to this node from now on. A reader that falls more than 256 events
// behind misses the oldest ones. The iteration ends with an error when ctx ends or the node closes.
func (n *Node) Events(ctx context.Context) iter.Seq2[Event, error] {
	start := n.events.log.Get()
	next := start.first + len(start.kept)
	return func(yield func(Event, error) bool) {
		for {
			l, changed := n.events.log.Load()
			for next = max(next, l.first); next < l.first+len(l.kept); next++ {
				if !yield(l.kept[next-l.first], nil) {
					return
				}
			}
			select {
			case <-changed:
			case <-ctx.Done():
				yield(Event{}, context.Cause(ctx))
				return
			case <-n.ctx.Done():
				yield(Event{}, context.Cause(n.ctx))
				return
			}
		}
	}
}
