package intake

import (
	"sync"
	"sync/atomic"
	"time"

	"github.com/natsfabric/natsfabric/internal/window"
	"github.com/natsfabric/natsfabric/internal/wire"
)

// A Link is the receiving end of one link.
type Link struct {
	Name  string
	From  string // the sender's PID
	Nonce string // of the sender's node

	links    *Links
	isStream bool
	resume   atomic.Bool // there is memory again for a message that was refused

	mu          sync.Mutex       // guards the fields below
	win         *window.Receiver // nil if there is no such link, or it is over
	stream      *Stream          // nil if the link is for messages, or over
	fullyRead   bool             // the reader has closed the stream and had read all bytes that were announced
	incarnation uint64           // the sender's incarnation, 0 until the sender was in the view
	partial     *partialMsg      // the message that comes in parts
	extraWindow int64            // the bytes by which the window was widened
	ackDue      bool             // the sender is to be told the state
	lastActive  time.Time        // when something last came

	ack pendingAck // guarded by Links.tellMu
}

func newLink(s *Links, from string, t wire.Tag) *Link {
	return &Link{Name: t.Secret, From: from, Nonce: t.Nonce, links: s}
}

// hasPending reports whether some messages on the link are incomplete, or not taken by the program. The caller
// holds l.mu.
func (l *Link) hasPending() bool { return l.partial != nil || l.win.Waiting() > 0 }

// Waiting returns how many messages the program has not taken.
func (l *Link) Waiting() uint64 {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.win.Waiting()
}

// PartialSecret returns the secret of the message of which some parts have come. It is empty if there is none.
func (l *Link) PartialSecret() string {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.partial == nil {
		return ""
	}
	return l.partial.item.Secret
}

// handleProbe takes in a probe: the sender asks for the state.
func (l *Link) handleProbe(number uint64, now time.Time) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.lastActive = now
	if l.win != nil {
		l.win.Probed(number)
	}
	l.queueAck()
}

// Consumed notes that the program took a message of the given size. It is for messages that came with
// Arrival.Held.
func (l *Link) Consumed(size uint64) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.win != nil && l.win.Consume(1, size) {
		l.queueAck()
	}
}

// Free notes that the program took a message of n bytes that came in parts.
func (l *Link) Free(n int) { l.links.memory.free(int64(n)) }

// A pendingAck is what the sender of a link is to be told next. Link.mu does not guard it, because that lock is
// held for long while a large part is taken in. During that time the sender may be waiting for the
// acknowledgement of the part before.
type pendingAck struct {
	queued     bool
	linkExists bool
	state      window.State // if isLink
}

// queueAck queues the link, so that its sender is soon told the state. The caller holds l.mu.
func (l *Link) queueAck() {
	if l.updateAck() {
		l.links.Acks.Add(l)
	}
}

// updateAck puts the link's state into the word. It returns false if an earlier word still waits to be told:
// the new state then takes its place. The caller holds l.mu.
func (l *Link) updateAck() (first bool) {
	w := &l.ack
	l.links.ackMu.Lock()
	defer l.links.ackMu.Unlock()
	resumed := w.state.Resumed
	if w.linkExists = l.win != nil; w.linkExists {
		w.state = l.win.State()
		w.state.Resumed = w.state.Resumed || resumed && !w.state.Paused
	}
	first, w.queued = !w.queued, true
	return first
}

// NextAck returns what the sender is to be told now: the kind of the answer and its payload.
func (l *Link) NextAck() (wire.Kind, []byte) {
	if l.resume.Swap(false) {
		l.mu.Lock()
		if l.win != nil {
			l.win.Resume()
		}
		l.updateAck()
		l.mu.Unlock()
	}
	return l.encodeAck()
}

// encodeAck returns the word as it is published. If refused messages may come again, only one word says so.
func (l *Link) encodeAck() (k wire.Kind, data []byte) {
	l.links.ackMu.Lock()
	defer l.links.ackMu.Unlock()
	w := &l.ack
	w.queued = false
	if !w.linkExists {
		return wire.KindNoLink, nil
	}
	data = wire.AppendState(nil, w.state)
	w.state.Resumed = false
	return wire.KindState, data
}
