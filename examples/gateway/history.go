package main

import "sync"

// historyLength is how many messages the stream and each replica keep, for all users together. A
// client can resume as long as fewer were posted in its absence.
const historyLength = 10_000

// An event is one message of the stream.
type event struct {
	id   uint64 // the stream's sequence number, which is the same on every replica
	user string // empty for a message to everyone
	text string
}

// A history is a replica's copy of the stream. Clients read old and new messages from this one
// copy, each at its own position. With a replay beside a live feed, a message could fall between
// the two. A slow client delays nobody, and needs no queue.
type history struct {
	mu     sync.Mutex // guards the fields below
	events []event    // their IDs have no gap
	last   uint64     // the ID of the last event
}

// add appends e, unless the history already has it.
func (h *history) add(e event) {
	h.mu.Lock()
	defer h.mu.Unlock()
	switch {
	case e.id <= h.last:
		return
	case e.id > h.last+1: // the stream has dropped the messages in between
		h.events = nil
	case len(h.events) == historyLength:
		h.events = h.events[1:]
	}
	h.events = append(h.events, e)
	h.last = e.id
}

// after returns the events that follow id. The caller must not change them. If some are no longer
// kept, missed is true. There are none while this replica has not reached id, which a client may
// have from a faster replica.
func (h *history) after(id uint64) (events []event, missed bool) {
	h.mu.Lock()
	defer h.mu.Unlock()
	if id >= h.last {
		return nil, false
	}
	wanted, kept := h.last-id, uint64(len(h.events))
	return h.events[kept-min(wanted, kept):], wanted > kept
}

func (h *history) lastID() uint64 {
	h.mu.Lock()
	defer h.mu.Unlock()
	return h.last
}
