package publish

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"sync/atomic"
	"time"

	"github.com/natsfabric/natsfabric/internal/errdefs"
	"github.com/natsfabric/natsfabric/internal/window"
	"github.com/natsfabric/natsfabric/internal/wire"
)

// A Link carries this node's messages to one process, each once and in order, as long as both live. It keeps
// each message until it is acknowledged, and sends a message again when it is known to be lost
// (internal/window). When the receiver is gone, or another process has its PID, the link fails, and so do all
// messages that were under way. The next message begins another link.
type Link struct {
	b    *Publisher
	d    *Dest
	name string // a secret: whoever knows it may speak for the receiver
	// greeting is the size and the name of a stream. Every probe of the stream carries it, so that a receiver
	// that does not know the stream learns of it. It is nil on a link for messages.
	greeting []byte
	open     *parcel // the parcel that may still grow; guarded by Publisher.mu
	usual    int     // usual size of parcels that no longer grow; guarded by Publisher.mu

	large chan struct{} // capacity 1: holds a token while a message in parts is under way
	over  atomic.Bool   // the link failed or is about to: nothing is published on it any more
	busy  atomic.Bool   // something is not acknowledged; set with mu held
	unfit atomic.Bool   // a kept parcel is larger than the server takes now, and can never be published
	// unheard counts the publishes since the receiver was last heard. If the server forbids them, it reports each.
	unheard atomic.Int64

	mu      sync.Mutex // guards the fields below
	life    uint64     // the receiver's incarnation; 0 until the receiver was in the view
	win     *window.Sender
	flight  window.Flight
	window  uint64        // the most bytes that the receiver has granted beyond those that it has acknowledged
	kept    []*parcel     // not acknowledged, in order
	larges  []underway    // messages in parts that are not acknowledged, in order
	space   chan struct{} // closed, and made anew, when something was acknowledged or granted
	waiting int           // calls of send that wait for space
	err     error         // why the link failed
	renew   bool          // messages that were not sent yet are to be sent on another link
	begun   bool          // a probe was sent
	heard   bool          // the receiver has answered at least once
	asked   int           // probes sent
	refused int           // probes that nobody received
	quiet   silence
}

// ErrRenewed says that a message was not sent, and that the caller must send it on another link.
var ErrRenewed = errors.New("the link was replaced")

// To returns the receiver's PID.
func (l *Link) To() string { return l.d.PID }

// Stream reports whether the link is a stream's.
func (l *Link) Stream() bool { return l.greeting != nil }

// Write sends a part of a stream. It waits while the window is full.
func (l *Link) Write(ctx context.Context, it *wire.Item) error { return l.send(ctx, it, nil, 0) }

// send waits until the window has room, and sends an item. If it returns ErrRenewed, the item was not sent.
// Until loan ends, the data of a part may be read from the sender's memory. patience is that of await.
func (l *Link) send(ctx context.Context, it *wire.Item, loan *loan, patience time.Duration) error {
	size := it.Size()
	l.mu.Lock()
	defer l.mu.Unlock()
	for l.err == nil && !l.room(size) {
		if err := l.awaitRoom(ctx, patience); err != nil {
			return err
		}
	}
	switch {
	case l.renew:
		return ErrRenewed
	case l.err != nil:
		return l.err
	}
	idle := l.idle()
	if !l.begun {
		l.begun = true
		l.probe()
	}
	seq := l.win.Take(size)
	l.flight.Sent(size, time.Now)
	if !l.busy.Load() {
		l.busy.Store(true)
	}
	if it.More && it.Kind != wire.KindPart {
		l.larges = append(l.larges, underway{kind: it.Kind, id: it.ID, secret: it.Secret, first: seq})
	} else if n := len(l.larges); n > 0 && it.Kind == wire.KindPart && !it.More && it.HasCRC {
		l.larges[n-1].last = seq
	}
	l.publish(seq, it, loan)
	if idle {
		l.listen()
	}
	return nil
}

// publish hands the item with the number seq to the connection, or queues it in a parcel. The caller holds
// l.mu.
func (l *Link) publish(seq uint64, it *wire.Item, loan *loan) {
	b := l.b
	b.mu.Lock()
	defer b.mu.Unlock()
	queued := b.mustQueue(!b.cfg.NoBatch)
	if p := l.open; p != nil && queued && b.queue.grows(p, len(it.Data)+int(wire.HeaderLen(it.Header))) {
		p.add(it, l.usual)
		p.last, p.size = seq, p.size+it.Size()
		b.queue.bytes += len(it.Data)
		return
	}
	p := newLinked(l, seq, it, loan)
	l.kept = append(l.kept, p)
	l.shut()
	if queued {
		if p.loan == nil {
			l.open = p
		}
		p.users.Add(1)
		b.queue.push(p)
		return
	}
	p.round = b.queue.round - 1 // it does not grow
	b.publishLinked(p)
	b.queue.last = time.Since(b.start)
}

// newLinked makes a parcel of one message of a link.
func newLinked(l *Link, seq uint64, it *wire.Item, loan *loan) *parcel {
	p := &parcel{d: l.d, n: 1, link: l, last: seq, size: it.Size()}
	p.users.Store(1)
	if loan.lend(p, it) {
		p.o = Outgoing{Kind: wire.KindPart, ID: seq, crc: it.CRC, Secret: l.name}
		return p
	}
	p.buf = newFrame(it)
	p.o = Outgoing{Kind: wire.KindLink, ID: it.ID, Type: it.Type, seq: seq, Secret: l.name}
	if it.Kind == wire.KindSend && len(it.Header) == 0 && !it.More && !it.HasCRC {
		p.data = p.buf[len(p.buf)-len(it.Data):]
		p.o.Kind = wire.KindLinked
	}
	return p
}

// shut ends the growth of the open parcel. The caller holds Publisher.mu.
func (l *Link) shut() {
	if l.open != nil {
		l.usual = max(len(l.open.buf), l.usual/2)
		l.open = nil
	}
}

// await waits until the receiver has acknowledged or granted something, or the link has failed. If patience is not 0,
// it waits for so long at most. The caller holds l.mu, and await releases it while it waits.
func (l *Link) await(ctx context.Context, patience time.Duration) error {
	idle, space := l.idle(), l.space
	l.waiting++
	if idle {
		l.listen() // the state that grants more may have been lost: the link has to ask
	}
	l.mu.Unlock()
	var err error
	select {
	case <-space:
	case <-after(patience):
		err = context.DeadlineExceeded
	case <-ctx.Done():
		err = context.Cause(ctx)
	case <-l.b.ctx.Done():
		err = errdefs.ErrClosed
	}
	l.mu.Lock()
	l.waiting--
	return err
}

// awaitRoom is await for a caller that finds the window full.
func (l *Link) awaitRoom(ctx context.Context, patience time.Duration) error {
	err := l.await(ctx, patience)
	if err != nil && err != errdefs.ErrClosed {
		err = fmt.Errorf("the window of %s is full: %w", l.d.PID, err)
	}
	return err
}

// after is time.After, but a patience of 0 has no end.
func after(patience time.Duration) <-chan time.Time {
	if patience == 0 {
		return nil
	}
	return time.After(patience)
}

// patience returns how long a call with ctx waits for a sign of progress, or 0 if the deadline of ctx bounds it.
func (b *Publisher) patience(ctx context.Context) time.Duration {
	if _, ok := ctx.Deadline(); ok {
		return 0
	}
	return b.cfg.Limit
}

// idle reports whether the link waits for nothing from its receiver. The caller holds l.mu.
func (l *Link) idle() bool {
	return l.win.Idle() && l.waiting == 0
}

// listen notes that the link waits for its receiver from now on. The caller holds l.mu.
func (l *Link) listen() {
	l.quiet = listen(time.Now())
	l.b.links.wake.Set()
}

// probe asks the receiver for its state. The probe follows everything that was sent. The caller holds l.mu.
func (l *Link) probe() {
	if !l.publishes() {
		return
	}
	number, base := l.win.Probe()
	o := Outgoing{Kind: wire.KindProbe, ID: base, Secret: l.name, seq: number, Data: l.greeting}
	if err := l.b.after(l.d, o); err != nil {
		l.unheard.Add(-1)
		l.b.cfg.Logger.Debug("link: not asked", "pid", l.b.cfg.PID, "to", l.d.PID, "err", err)
		return
	}
	l.asked++
}

// Room reports whether a message of a size can be sent without waiting.
func (l *Link) Room(size uint64) bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.room(size)
}

// room is Room for a caller that holds l.mu. The end of a stream or a message has no bytes, and need not wait for others.
func (l *Link) room(size uint64) bool { return l.win.Room(size) && (size == 0 || l.flight.Room()) }
