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
	Nonce string // identifies the sender's node

	links    *Links
	isStream bool
	resume   atomic.Bool // memory has been freed since a message was refused for lack of it

	mu          sync.Mutex       // guards the fields below
	win         *window.Receiver // nil if the link was rejected or is closed
	stream      *Stream          // nil for a message link, and once the link is closed
	fullyRead   bool             // the reader closed the stream after reading all announced bytes
	incarnation uint64           // the sender's incarnation; 0 until the sender appears in the view
	partial     *partialMsg      // the message that is being reassembled, if any
	extraWindow int64            // bytes that widen has added to the window
	ackDue      bool             // the current publish needs an ack
	lastActive  time.Time        // when the last publish arrived

	ack pendingAck // guarded by Links.ackMu
}

func newLink(s *Links, from string, t wire.Tag) *Link {
	return &Link{Name: t.Secret, From: from, Nonce: t.Nonce, links: s}
}

// hasPending reports whether the link has an incomplete message, or messages that the program has not
// received. The caller holds l.mu.
func (l *Link) hasPending() bool { return l.partial != nil || l.win.Waiting() > 0 }

// Waiting returns the number of messages that the program has not received yet.
func (l *Link) Waiting() uint64 {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.win.Waiting()
}

// PartialSecret returns the secret of the message that is being reassembled, or "" if there is none.
func (l *Link) PartialSecret() string {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.partial == nil {
		return ""
	}
	return l.partial.item.Secret
}

// handleProbe queues an ack in reply to the sender's probe.
func (l *Link) handleProbe(number uint64, now time.Time) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.lastActive = now
	if l.win != nil {
		l.win.Probed(number)
	}
	l.queueAck()
}

// Consumed frees window space after the program has received a message of the given size. It is for
// messages that arrived with Arrival.HoldsWindow.
func (l *Link) Consumed(size uint64) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.win != nil && l.win.Consume(1, size) {
		l.queueAck()
	}
}

// Free returns n bytes to the memory budget after the program has received a message that arrived with
// Arrival.Reserved.
func (l *Link) Free(n int) { l.links.memory.free(int64(n)) }

// A pendingAck is the next acknowledgement to send on a link. It has its own lock, because Link.mu is held
// for a long time while a large part is copied, and the sender may be waiting for the ack of the previous
// part.
type pendingAck struct {
	queued     bool
	linkExists bool
	state      window.State // valid if linkExists
}

// queueAck schedules an ack with the link's current state. The caller holds l.mu.
func (l *Link) queueAck() {
	if l.updateAck() {
		l.links.Acks.Add(l)
	}
}

// updateAck stores the link's current state in its pending ack. It returns false if an ack was already
// queued, in which case the new state replaces the old one. The caller holds l.mu.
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

// NextAck returns the kind and the payload of the ack to send now.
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

// encodeAck encodes the pending ack and clears it. Only one ack carries the Resumed flag, so that the
// sender retransmits once.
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
