package publish

import (
	"context"
	"fmt"
	"sync"
	"time"

	"github.com/natsfabric/natsfabric/internal/errdefs"
	"github.com/natsfabric/natsfabric/internal/wake"
	"github.com/natsfabric/natsfabric/internal/window"
	"github.com/natsfabric/natsfabric/internal/wire"
)

// outLinks are the sending ends of a node's links.
type outLinks struct {
	wake wake.Signal // a link may have to be attended to soon

	mu     sync.Mutex       // guards the fields below
	out    map[string]*Link // for messages, by the subject of their destination
	byName map[string]*Link // those of streams as well
}

func (s *outLinks) init() {
	s.wake = wake.NewSignal()
	s.out, s.byName = make(map[string]*Link), make(map[string]*Link)
}

// detach makes the next message to the receiver of l go on another link.
func (s *outLinks) detach(l *Link) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.out[l.d.Subject] == l {
		delete(s.out, l.d.Subject)
	}
	l.d.link.CompareAndSwap(l, nil)
}

// forget removes l.
func (s *outLinks) forget(l *Link) {
	s.detach(l)
	s.mu.Lock()
	defer s.mu.Unlock()
	delete(s.byName, l.name)
}

// named returns the link with a name to a process, or nil.
func (s *outLinks) named(name, to string) *Link {
	s.mu.Lock()
	defer s.mu.Unlock()
	if l := s.byName[name]; l != nil && l.d.PID == to {
		return l
	}
	return nil
}

// Wake returns a channel. A token in it means that the caller must call Link.Attend and Lapse sooner than
// planned, because of a link or a message that waits for the connection.
func (b *Publisher) Wake() <-chan struct{} { return b.links.wake }

// Links returns all links.
func (b *Publisher) Links() []*Link {
	s := &b.links
	s.mu.Lock()
	defer s.mu.Unlock()
	all := make([]*Link, 0, len(s.byName))
	for _, l := range s.byName {
		all = append(all, l)
	}
	return all
}

// BusyLink returns the link for messages to d if something on it is not acknowledged. Otherwise it returns
// nil. Link never replaces such a link, so its caller need not call Link. BusyLink takes no lock.
func (b *Publisher) BusyLink(d *Dest) *Link {
	if l := d.link.Load(); l != nil && l.busy.Load() {
		return l
	}
	return nil
}

// Link returns the link for messages to d, or nil if there is none. life is the receiver's incarnation, 0 if
// the receiver is in no view. A goroutine that uses the link may be waiting for the connection. Link then
// waits for that goroutine, and holds no lock meanwhile that others need.
func (b *Publisher) Link(d *Dest, life uint64) *Link {
	for {
		b.links.mu.Lock()
		l := b.links.out[d.Subject]
		b.links.mu.Unlock()
		if l == nil || !l.replaced(life, time.Now) {
			return l
		}
		b.links.forget(l)
	}
}

// NewLink begins a link for messages to d, unless somebody else has just done so.
func (b *Publisher) NewLink(d *Dest, life uint64) (*Link, error) {
	s := &b.links
	s.mu.Lock()
	defer s.mu.Unlock()
	if l := s.out[d.Subject]; l != nil {
		return l, nil
	}
	if b.ctx.Err() != nil {
		return nil, errdefs.ErrClosed
	}
	l := b.newLink(d)
	l.life = life
	s.out[d.Subject] = l
	d.link.Store(l)
	return l, nil
}

// NewStream begins the link of a stream to a process. The greeting tells the node of that process what the
// stream is.
func (b *Publisher) NewStream(to string, greeting []byte) *Link {
	s := &b.links
	s.mu.Lock()
	defer s.mu.Unlock()
	l := b.newLink(&Dest{PID: to, reply: b.cfg.Subjects.Reply(b.cfg.PID, to), Plain: wire.KindSend})
	l.d.Subject, l.greeting = b.cfg.Subjects.Chunk(to, l.name), greeting
	return l
}

// newLink makes a link. The caller holds links.mu.
func (b *Publisher) newLink(d *Dest) *Link {
	l := &Link{
		b: b, d: d, name: wire.Random(wire.SecretLen), win: window.NewSender(wire.FirstGrant),
		space: make(chan struct{}), large: make(chan struct{}, 1),
	}
	b.links.byName[l.name] = l
	return l
}

// Bounced notes that the server knew no receiver for a message or a probe with the tag t, which went on a
// link.
func (b *Publisher) Bounced(to string, t wire.Tag) {
	if l := b.links.named(t.Secret, to); l != nil {
		l.bounced(t.Kind)
	}
}

// Denied notes that the server's permissions forbid to publish to subject, as err says. It ends the links whose
// messages go there: Config.Failed is told of the messages under way. It returns how many publishes of these links
// the server may report, the one included that it has just reported.
func (b *Publisher) Denied(subject string, err error) (publishes int) {
	for _, l := range b.Links() {
		if l.d.Subject == subject {
			l.over.Store(true)
			publishes += int(l.unheard.Swap(0))
			b.cfg.Go(func() { l.denied(err) }) // a sender that waits for the server may hold the lock of the link
		}
	}
	return publishes
}

// publishes counts a publish on the link. It returns false if the link is over, and nothing may be published.
func (l *Link) publishes() bool {
	l.unheard.Add(1) // first, so that Denied counts each publish that it does not prevent
	if l.over.Load() {
		l.unheard.Add(-1)
		return false
	}
	return true
}

// denied ends the link, because the server's permissions forbid to publish on it, as err says. Messages may have
// arrived before the permissions changed.
func (l *Link) denied(err error) {
	l.mu.Lock()
	heard := l.heard
	l.mu.Unlock()
	if heard {
		err = fmt.Errorf("%w: %w", errdefs.ErrUnknownOutcome, err)
	}
	l.Fail(err)
}

// Heard handles what a receiver says about a link. It returns false if data is not valid.
func (b *Publisher) Heard(from string, t wire.Tag, data []byte) bool {
	l := b.links.named(t.Secret, from)
	switch {
	case l == nil: // the link is over
		return true
	case t.Kind == wire.KindNoLink && l.Stream():
		l.Fail(fmt.Errorf("%w: %s does not take it, or has aborted it", errdefs.ErrStreamAborted, from))
		return true
	case t.Kind == wire.KindNoLink:
		l.fail(fmt.Errorf("%w: %s has begun anew, or given up waiting", errdefs.ErrUnknownOutcome, from), true)
		return true
	}
	st, ok := wire.ParseState(data)
	if ok {
		l.heardState(st, time.Now())
	}
	return ok
}

// Reconnected has Run publish the messages that waited for the connection, and makes all links ask their
// receivers at once. The caller calls it each time that nats.go has connected again.
func (b *Publisher) Reconnected() {
	b.cfg.Go(b.learnPayload)
	b.Lapse(time.Now())
	for _, l := range b.Links() {
		l.hurry(time.Now())
	}
	b.links.wake.Set()
}

// Settled waits until the receivers of all messages on links have acknowledged them, or ctx ends. If ctx has no
// deadline, it gives up after Config.Limit without progress. It does not wait for streams: closing a stream waits for
// its reader, for as long as the reader takes.
func (b *Publisher) Settled(ctx context.Context) error {
	for _, l := range b.Links() {
		if l.Stream() {
			continue
		}
		if err := l.settled(ctx, b.patience(ctx)); err != nil {
			return err
		}
	}
	return nil
}
