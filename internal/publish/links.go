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

// linkTable are the sending ends of a node's links.
type linkTable struct {
	wake wake.Signal // a link may have to be attended to soon

	mu        sync.Mutex       // guards the fields below
	bySubject map[string]*Link // for messages, by the subject of their destination
	byName    map[string]*Link // those of streams as well
}

func (table *linkTable) init() {
	table.wake = wake.NewSignal()
	table.bySubject, table.byName = make(map[string]*Link), make(map[string]*Link)
}

// detach makes the next message to the receiver of l go on another link.
func (table *linkTable) detach(l *Link) {
	table.mu.Lock()
	defer table.mu.Unlock()
	if table.bySubject[l.dest.Subject] == l {
		delete(table.bySubject, l.dest.Subject)
	}
	l.dest.link.CompareAndSwap(l, nil)
}

// remove removes l.
func (table *linkTable) remove(l *Link) {
	table.detach(l)
	table.mu.Lock()
	defer table.mu.Unlock()
	delete(table.byName, l.name)
}

// lookup returns the link with a name to a process, or nil.
func (table *linkTable) lookup(name, to string) *Link {
	table.mu.Lock()
	defer table.mu.Unlock()
	if l := table.byName[name]; l != nil && l.dest.PID == to {
		return l
	}
	return nil
}

// Wake returns a channel. A token in it means that the caller must call Link.Attend and Lapse sooner than
// planned, because of a link or a message that waits for the connection.
func (pub *Publisher) Wake() <-chan struct{} { return pub.links.wake }

// Links returns all links.
func (pub *Publisher) Links() []*Link {
	table := &pub.links
	table.mu.Lock()
	defer table.mu.Unlock()
	all := make([]*Link, 0, len(table.byName))
	for _, l := range table.byName {
		all = append(all, l)
	}
	return all
}

// BusyLink returns the link for messages to d if something on it is not acknowledged. Otherwise it returns
// nil. Link never replaces such a link, so its caller need not call Link. BusyLink takes no lock.
func (pub *Publisher) BusyLink(d *Dest) *Link {
	if l := d.link.Load(); l != nil && l.hasUnacked.Load() {
		return l
	}
	return nil
}

// Link returns the link for messages to d, or nil if there is none. life is the receiver's incarnation, 0 if
// the receiver is in no view. A goroutine that uses the link may be waiting for the connection. Link then
// waits for that goroutine, and holds no lock meanwhile that others need.
func (pub *Publisher) Link(d *Dest, incarnation uint64) *Link {
	for {
		pub.links.mu.Lock()
		l := pub.links.bySubject[d.Subject]
		pub.links.mu.Unlock()
		if l == nil || !l.retireIfStale(incarnation, time.Now) {
			return l
		}
		pub.links.remove(l)
	}
}

// NewLink begins a link for messages to d, unless somebody else has just done so.
func (pub *Publisher) NewLink(d *Dest, incarnation uint64) (*Link, error) {
	table := &pub.links
	table.mu.Lock()
	defer table.mu.Unlock()
	if l := table.bySubject[d.Subject]; l != nil {
		return l, nil
	}
	if pub.ctx.Err() != nil {
		return nil, errdefs.ErrClosed
	}
	l := pub.newLink(d)
	l.incarnation = incarnation
	table.bySubject[d.Subject] = l
	d.link.Store(l)
	return l, nil
}

// NewStream begins the link of a stream to a process. The greeting tells the node of that process what the
// stream is.
func (pub *Publisher) NewStream(to string, header []byte) *Link {
	table := &pub.links
	table.mu.Lock()
	defer table.mu.Unlock()
	l := pub.newLink(&Dest{PID: to, replyPrefix: pub.cfg.Subjects.Reply(pub.cfg.PID, to), OneWayKind: wire.KindSend})
	l.dest.Subject, l.streamHeader = pub.cfg.Subjects.Chunk(to, l.name), header
	return l
}

// newLink makes a link. The caller holds links.mu.
func (pub *Publisher) newLink(d *Dest) *Link {
	l := &Link{
		pub: pub, dest: d, name: wire.Random(wire.SecretLen), win: window.NewSender(wire.FirstGrant),
		progress: make(chan struct{}), largeSem: make(chan struct{}, 1),
	}
	pub.links.byName[l.name] = l
	return l
}

// HandleBounce notes that the server knew no receiver for a message or a probe with the tag t, which went on a
// link.
func (pub *Publisher) HandleBounce(to string, t wire.Tag) {
	if l := pub.links.lookup(t.Secret, to); l != nil {
		l.handleBounce(t.Kind)
	}
}

// HandleDenial notes that the server's permissions forbid to publish to subject, as err says. It ends the links whose
// messages go there: Config.Failed is told of the messages under way. It returns how many publishes of these links
// the server may report, the one included that it has just reported.
func (pub *Publisher) HandleDenial(subject string, err error) (publishes int) {
	for _, l := range pub.Links() {
		if l.dest.Subject == subject {
			l.stopped.Store(true)
			publishes += int(l.unconfirmed.Swap(0))
			pub.cfg.Go(func() { l.failDenied(err) }) // a sender that waits for the server may hold the lock of the link
		}
	}
	return publishes
}

// beginPublish counts a publish on the link. It returns false if the link is over, and nothing may be published.
func (l *Link) beginPublish() bool {
	l.unconfirmed.Add(1) // first, so that Denied counts each publish that it does not prevent
	if l.stopped.Load() {
		l.unconfirmed.Add(-1)
		return false
	}
	return true
}

// failDenied ends the link, because the server's permissions forbid to publish on it, as err says. Messages may have
// arrived before the permissions changed.
func (l *Link) failDenied(err error) {
	l.mu.Lock()
	responded := l.responded
	l.mu.Unlock()
	if responded {
		err = fmt.Errorf("%w: %w", errdefs.ErrUnknownOutcome, err)
	}
	l.Fail(err)
}

// HandleLinkState handles what a receiver says about a link. It returns false if data is not valid.
func (pub *Publisher) HandleLinkState(from string, t wire.Tag, data []byte) bool {
	l := pub.links.lookup(t.Secret, from)
	switch {
	case l == nil: // the link is over
		return true
	case t.Kind == wire.KindNoLink && l.IsStream():
		l.Fail(fmt.Errorf("%w: %s does not take it, or has aborted it", errdefs.ErrStreamAborted, from))
		return true
	case t.Kind == wire.KindNoLink:
		l.fail(fmt.Errorf("%w: %s has begun anew, or given up waiting", errdefs.ErrUnknownOutcome, from), true)
		return true
	}
	st, ok := wire.ParseState(data)
	if ok {
		l.handleAck(st, time.Now())
	}
	return ok
}

// Reconnected has Run publish the messages that waited for the connection, and makes all links ask their
// receivers at once. The caller calls it each time that nats.go has connected again.
func (pub *Publisher) Reconnected() {
	pub.cfg.Go(pub.refreshMaxPayload)
	pub.ExpireOffline(time.Now())
	for _, l := range pub.Links() {
		l.probeNow(time.Now())
	}
	pub.links.wake.Set()
}

// AwaitAcked waits until the receivers of all messages on links have acknowledged them, or ctx ends. If ctx has no
// deadline, it gives up after Config.Limit without progress. It does not wait for streams: closing a stream waits for
// its reader, for as long as the reader takes.
func (pub *Publisher) AwaitAcked(ctx context.Context) error {
	for _, l := range pub.Links() {
		if l.IsStream() {
			continue
		}
		if err := l.awaitAcked(ctx, pub.progressTimeout(ctx)); err != nil {
			return err
		}
	}
	return nil
}
