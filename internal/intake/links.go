package intake

import (
	"sync"
	"sync/atomic"
	"time"

	"github.com/natsfabric/natsfabric/internal/wake"
	"github.com/natsfabric/natsfabric/internal/window"
	"github.com/natsfabric/natsfabric/internal/wire"
)

// A Config says how much a node keeps for others.
type Config struct {
	Messages int   // how many messages the inbox holds
	Bytes    int64 // how many bytes the inbox holds; messages in parts may take as many again
	// Backpressure makes a message count for its link until the program has taken it. So a slow program
	// slows its senders down, and no message is refused.
	Backpressure bool
	// MaxPayload is the size of the largest publish that the node's server takes.
	MaxPayload int64
}

// Links are the links to one node.
type Links struct {
	// Acks has the links whose senders are to be told something: see Link.Word.
	Acks *wake.Queue[*Link]

	cfg     Config
	memory  memoryBudget
	pool    *bufferPool
	widened atomic.Int64 // the bytes by which all windows were widened: see Link.widen

	mu          sync.Mutex       // guards the fields below
	links       map[string]*Link // by name
	closed      closedLinks
	lastExpire  time.Time    // when Expire last looked
	acceptQueue chan *Stream // streams that wait to be accepted; when it is full, more are refused

	ackMu sync.Mutex // guards Link.word
}

// Limits of what a node keeps for others.
const (
	// MaxLinks bounds the streams of one PID to this node. It also bounds the PID's links for messages,
	// which are counted separately. A process uses one link for messages; former processes of the PID may
	// have left others.
	MaxLinks = 64
	// MaxStreams bounds the streams that wait to be accepted.
	MaxStreams = 64
)

// ExpireInterval is how often Expire looks for links that are over.
const ExpireInterval = 5 * time.Second

// New returns the links of a node that has none yet.
func New(cfg Config) *Links {
	return &Links{
		cfg: cfg, memory: memoryBudget{limit: cfg.Bytes}, pool: newBufferPool(cfg.Bytes), links: make(map[string]*Link),
		acceptQueue: make(chan *Stream, MaxStreams), Acks: wake.NewQueue[*Link](),
	}
}

// Find returns the link for messages that t names. It returns nil if the process named from has no link of
// that name: then the link is over, or its first probe has not come. Its sender will ask.
func (s *Links) Find(from string, t wire.Tag) *Link {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.lookup(from, t, false)
}

// lookup returns the link that t names, even if the link is over. stream says whether it is the link of a
// stream. named returns nil if the link is another sender's, or of the other sort. The caller holds s.mu.
func (s *Links) lookup(from string, t wire.Tag, stream bool) *Link {
	l := s.byName(t.Secret)
	if l == nil || l.From != from || l.Nonce != t.Nonce || l.isStream != stream {
		return nil
	}
	return l
}

// byName returns the link with a name, even if the link is over. It returns nil if there is none. The
// caller holds s.mu.
func (s *Links) byName(name string) *Link {
	if l := s.links[name]; l != nil {
		return l
	}
	return s.closed.lookup(name)
}

// Probe takes in a probe of a link for messages. The first one begins the link. life is the
// incarnation of the sender, 0 if it is in no view.
func (s *Links) Probe(from string, t wire.Tag, incarnation uint64, now time.Time) {
	s.mu.Lock()
	l := s.lookup(from, t, false)
	if l == nil && s.byName(t.Secret) == nil {
		l = s.openLink(from, t, incarnation)
	}
	s.mu.Unlock()
	if l != nil {
		l.handleProbe(t.Seq, now)
	}
}

// openLink makes a link when its first probe comes. If the link cannot be made, begin returns nil, and the
// sender is told that there is no such link. The caller holds s.mu.
func (s *Links) openLink(from string, t wire.Tag, incarnation uint64) *Link {
	l := newLink(s, from, t)
	if t.ID != 1 || !s.makeRoomFor(from, false) {
		s.Acks.Add(l) // it has no window: there is no such link
		return nil
	}
	l.win, l.incarnation = window.NewReceiver(s.initialWindow(l)), incarnation
	s.links[l.Name] = l
	return l
}

// makeRoomFor reports whether a PID may have another link, for messages or for a stream. If the PID has
// MaxLinks links for messages, admit ends the one that was unused for the longest time. It spares links
// with messages that the program has not taken. Below that limit, admit ends no link for a new one: the probe
// of the new link may be late, and its sender may have ended. The caller holds s.mu.
func (s *Links) makeRoomFor(from string, stream bool) bool {
	var n int
	var oldest *Link
	var used time.Time
	for _, l := range s.links {
		if l.From != from || l.isStream != stream {
			continue
		}
		n++
		l.mu.Lock()
		if !l.isStream && !l.hasPending() && (oldest == nil || l.lastActive.Before(used)) {
			oldest, used = l, l.lastActive
		}
		l.mu.Unlock()
	}
	if n < MaxLinks || oldest == nil {
		return n < MaxLinks
	}
	oldest.mu.Lock()
	defer oldest.mu.Unlock()
	s.closeLink(oldest, nil)
	return true
}

// initialWindow returns the window of a new link: an equal share of what the inbox holds. Each stream has a
// share, and so has each link with messages that the program has not taken. All other links of one PID
// have one share together. The caller holds s.mu.
func (s *Links) initialWindow(newLink *Link) window.Grant {
	// If mostGranted were lower, senders of small messages would have to stop and wait too often.
	const mostGranted = 16_384
	n := 1
	counted := make(map[string]bool)
	if !newLink.isStream {
		counted[newLink.From] = true
	}
	for _, l := range s.links {
		l.mu.Lock()
		switch {
		case l.isStream || l.hasPending():
			n++
		case !counted[l.From]:
			n++
			counted[l.From] = true
		}
		l.mu.Unlock()
	}
	return window.Grant{
		Seq:   min(max(uint64(s.cfg.Messages/n), wire.FirstGrant.Seq), mostGranted),
		Bytes: min(max(uint64(s.cfg.Bytes)/uint64(n), wire.FirstGrant.Bytes), wire.MaxWindow),
	}
}

// closeLink ends a link. If the sender goes on, it is told that there is no such link. If the link is a
// stream that has come whole, the sender is told that again. If the stream has not come whole, its reader
// gets err. The caller holds s.mu and l.mu.
func (s *Links) closeLink(l *Link, err error) {
	delete(s.links, l.Name)
	s.closed.add(l)
	l.dropPartial()
	s.widened.Add(-l.extraWindow)
	if l.stream == nil || !l.stream.fail(err) {
		l.win = nil
	}
	l.stream = nil // the reader keeps it, and can read the rest
}

// Len returns how many links lead to the node.
func (s *Links) Len() int {
	s.mu.Lock()
	defer s.mu.Unlock()
	return len(s.links)
}

// Reserved returns how many bytes are reserved for messages in parts: for those that are still coming,
// and for those that the program has not taken.
func (s *Links) Reserved() int64 { return s.memory.reserved() }
