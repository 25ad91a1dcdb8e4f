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

	mu      sync.Mutex       // guards the fields below
	win     *window.Receiver // nil if there is no such link, or it is over
	stream  *Stream          // nil if the link is for messages, or over
	whole   bool             // the reader has closed the stream and had read all bytes that were announced
	life    uint64           // the sender's incarnation, 0 until the sender was in the view
	partial *partial         // the message that comes in parts
	wider   int64            // the bytes by which the window was widened
	due     bool             // the sender is to be told the state
	used    time.Time        // when something last came

	word word // guarded by Links.tellMu
}

func newLink(s *Links, from string, t wire.Tag) *Link {
	return &Link{Name: t.Secret, From: from, Nonce: t.Nonce, links: s}
}

// holds reports whether some messages on the link are incomplete, or not taken by the program. The caller
// holds l.mu.
func (l *Link) holds() bool { return l.partial != nil || l.win.Waiting() > 0 }

// Waiting returns how many messages the program has not taken.
func (l *Link) Waiting() uint64 {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.win.Waiting()
}

// Coming returns the secret of the message of which some parts have come. It is empty if there is none.
func (l *Link) Coming() string {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.partial == nil {
		return ""
	}
	return l.partial.item.Secret
}

// probed takes in a probe: the sender asks for the state.
func (l *Link) probed(number uint64, now time.Time) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.used = now
	if l.win != nil {
		l.win.Probed(number)
	}
	l.tell()
}

// Consumed notes that the program took a message of the given size. It is for messages that came with
// Arrival.Held.
func (l *Link) Consumed(size uint64) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.win != nil && l.win.Consume(1, size) {
		l.tell()
	}
}

// Free notes that the program took a message of n bytes that came in parts.
func (l *Link) Free(n int) { l.links.memory.free(int64(n)) }

// A word is what the sender of a link is to be told next. Link.mu does not guard it, because that lock is
// held for long while a large part is taken in. During that time the sender may be waiting for the
// acknowledgement of the part before.
type word struct {
	pending bool
	isLink  bool
	state   window.State // if isLink
}

// tell queues the link, so that its sender is soon told the state. The caller holds l.mu.
func (l *Link) tell() {
	if l.note() {
		l.links.Tells.Add(l)
	}
}

// note puts the link's state into the word. It returns false if an earlier word still waits to be told:
// the new state then takes its place. The caller holds l.mu.
func (l *Link) note() (first bool) {
	w := &l.word
	l.links.tellMu.Lock()
	defer l.links.tellMu.Unlock()
	again := w.state.Again
	if w.isLink = l.win != nil; w.isLink {
		w.state = l.win.State()
		w.state.Again = w.state.Again || again && !w.state.Hold
	}
	first, w.pending = !w.pending, true
	return first
}

// Word returns what the sender is to be told now: the kind of the answer and its payload.
func (l *Link) Word() (wire.Kind, []byte) {
	if l.resume.Swap(false) {
		l.mu.Lock()
		if l.win != nil {
			l.win.Resume()
		}
		l.note()
		l.mu.Unlock()
	}
	return l.say()
}

// say returns the word as it is published. If refused messages may come again, only one word says so.
func (l *Link) say() (k wire.Kind, data []byte) {
	l.links.tellMu.Lock()
	defer l.links.tellMu.Unlock()
	w := &l.word
	w.pending = false
	if !w.isLink {
		return wire.KindNoLink, nil
	}
	data = wire.AppendState(nil, w.state)
	w.state.Again = false
	return wire.KindState, data
}
