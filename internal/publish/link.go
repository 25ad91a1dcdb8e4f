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
	pub  *Publisher
	dest *Dest
	name string // a secret: whoever knows it may speak for the receiver
	// streamHeader is the size and the name of a stream. Every probe of the stream carries it, so that a receiver
	// that does not know the stream learns of it. It is nil on a link for messages.
	streamHeader []byte
	openPacket   *packet // the parcel that may still grow; guarded by Publisher.mu
	typicalSize  int     // usual size of parcels that no longer grow; guarded by Publisher.mu

	largeSem   chan struct{} // capacity 1: holds a token while a message in parts is under way
	stopped    atomic.Bool   // the link failed or is about to: nothing is published on it any more
	hasUnacked atomic.Bool   // something is not acknowledged; set with mu held
	oversized  atomic.Bool   // a kept parcel is larger than the server takes now, and can never be published
	// unconfirmed counts the publishes since the receiver was last heard. If the server forbids them, it reports each.
	unconfirmed atomic.Int64

	mu             sync.Mutex // guards the fields below
	incarnation    uint64     // the receiver's incarnation; 0 until the receiver was in the view
	win            *window.Sender
	inflight       window.InflightLimit
	maxGranted     uint64        // the most bytes that the receiver has granted beyond those that it has acknowledged
	unacked        []*packet     // not acknowledged, in order
	unackedLarge   []pendingMsg  // messages in parts that are not acknowledged, in order
	progress       chan struct{} // closed, and made anew, when something was acknowledged or granted
	waiters        int           // calls of send that wait for space
	err            error         // why the link failed
	retryOnNewLink bool          // messages that were not sent yet are to be sent on another link
	started        bool          // a probe was sent
	responded      bool          // the receiver has answered at least once
	probesSent     int           // probes sent
	probesBounced  int           // probes that nobody received
	timer          probeTimer
}

// ErrLinkReplaced says that a message was not sent, and that the caller must send it on another link.
var ErrLinkReplaced = errors.New("the link was replaced")

// To returns the receiver's PID.
func (l *Link) To() string { return l.dest.PID }

// IsStream reports whether the link is a stream's.
func (l *Link) IsStream() bool { return l.streamHeader != nil }

// Write sends a part of a stream. It waits while the window is full.
func (l *Link) Write(ctx context.Context, it *wire.Item) error { return l.send(ctx, it, nil, 0) }

// send waits until the window has room, and sends an item. If it returns ErrRenewed, the item was not sent.
// Until loan ends, the data of a part may be read from the sender's memory. patience is that of await.
func (l *Link) send(ctx context.Context, it *wire.Item, borrowed *borrowedBuf, timeout time.Duration) error {
	size := it.Size()
	l.mu.Lock()
	defer l.mu.Unlock()
	for l.err == nil && !l.hasRoom(size) {
		if err := l.awaitRoom(ctx, timeout); err != nil {
			return err
		}
	}
	switch {
	case l.retryOnNewLink:
		return ErrLinkReplaced
	case l.err != nil:
		return l.err
	}
	idle := l.idle()
	if !l.started {
		l.started = true
		l.sendProbe()
	}
	seq := l.win.AssignSeq(size)
	l.inflight.Sent(size, time.Now)
	if !l.hasUnacked.Load() {
		l.hasUnacked.Store(true)
	}
	if it.More && it.Kind != wire.KindPart {
		l.unackedLarge = append(l.unackedLarge, pendingMsg{kind: it.Kind, id: it.ID, secret: it.Secret, first: seq})
	} else if n := len(l.unackedLarge); n > 0 && it.Kind == wire.KindPart && !it.More && it.HasCRC {
		l.unackedLarge[n-1].last = seq
	}
	l.publish(seq, it, borrowed)
	if idle {
		l.startProbeTimer()
	}
	return nil
}

// publish hands the item with the number seq to the connection, or queues it in a parcel. The caller holds
// l.mu.
func (l *Link) publish(seq uint64, it *wire.Item, borrowed *borrowedBuf) {
	pub := l.pub
	pub.mu.Lock()
	defer pub.mu.Unlock()
	queued := pub.mustQueue(!pub.cfg.NoBatch)
	if p := l.openPacket; p != nil && queued && pub.queue.canGrow(p, len(it.Data)+int(wire.HeaderLen(it.Header))) {
		p.add(it, l.typicalSize)
		p.lastSeq, p.size = seq, p.size+it.Size()
		pub.queue.bytes += len(it.Data)
		return
	}
	p := newLinkPacket(l, seq, it, borrowed)
	l.unacked = append(l.unacked, p)
	l.sealOpenPacket()
	if queued {
		if p.borrowed == nil {
			l.openPacket = p
		}
		p.refs.Add(1)
		pub.queue.push(p)
		return
	}
	p.round = pub.queue.round - 1 // it does not grow
	pub.publishLinked(p)
	pub.queue.lastActive = time.Since(pub.start)
}

// newLinkPacket makes a parcel of one message of a link.
func newLinkPacket(l *Link, seq uint64, it *wire.Item, borrowed *borrowedBuf) *packet {
	p := &packet{dest: l.dest, n: 1, link: l, lastSeq: seq, size: it.Size()}
	p.refs.Store(1)
	if borrowed.attach(p, it) {
		p.msg = Outgoing{Kind: wire.KindPart, ID: seq, crc: it.CRC, Secret: l.name}
		return p
	}
	p.buf = newFrame(it)
	p.msg = Outgoing{Kind: wire.KindLink, ID: it.ID, Type: it.Type, seq: seq, Secret: l.name}
	if it.Kind == wire.KindSend && len(it.Header) == 0 && !it.More && !it.HasCRC {
		p.data = p.buf[len(p.buf)-len(it.Data):]
		p.msg.Kind = wire.KindLinked
	}
	return p
}

// sealOpenPacket ends the growth of the open parcel. The caller holds Publisher.mu.
func (l *Link) sealOpenPacket() {
	if l.openPacket != nil {
		l.typicalSize = max(len(l.openPacket.buf), l.typicalSize/2)
		l.openPacket = nil
	}
}

// awaitProgress waits until the receiver has acknowledged or granted something, or the link has failed. If patience is not 0,
// it waits for so long at most. The caller holds l.mu, and await releases it while it waits.
func (l *Link) awaitProgress(ctx context.Context, timeout time.Duration) error {
	idle, space := l.idle(), l.progress
	l.waiters++
	if idle {
		l.startProbeTimer() // the state that grants more may have been lost: the link has to ask
	}
	l.mu.Unlock()
	var err error
	select {
	case <-space:
	case <-timeoutChan(timeout):
		err = context.DeadlineExceeded
	case <-ctx.Done():
		err = context.Cause(ctx)
	case <-l.pub.ctx.Done():
		err = errdefs.ErrClosed
	}
	l.mu.Lock()
	l.waiters--
	return err
}

// awaitRoom is await for a caller that finds the window full.
func (l *Link) awaitRoom(ctx context.Context, timeout time.Duration) error {
	err := l.awaitProgress(ctx, timeout)
	if err != nil && err != errdefs.ErrClosed {
		err = fmt.Errorf("the window of %s is full: %w", l.dest.PID, err)
	}
	return err
}

// timeoutChan is time.After, but a patience of 0 has no end.
func timeoutChan(timeout time.Duration) <-chan time.Time {
	if timeout == 0 {
		return nil
	}
	return time.After(timeout)
}

// progressTimeout returns how long a call with ctx waits for a sign of progress, or 0 if the deadline of ctx bounds it.
func (pub *Publisher) progressTimeout(ctx context.Context) time.Duration {
	if _, ok := ctx.Deadline(); ok {
		return 0
	}
	return pub.cfg.Timeout
}

// idle reports whether the link waits for nothing from its receiver. The caller holds l.mu.
func (l *Link) idle() bool {
	return l.win.Idle() && l.waiters == 0
}

// startProbeTimer notes that the link waits for its receiver from now on. The caller holds l.mu.
func (l *Link) startProbeTimer() {
	l.timer = newProbeTimer(time.Now())
	l.pub.links.wake.Set()
}

// sendProbe asks the receiver for its state. The probe follows everything that was sent. The caller holds l.mu.
func (l *Link) sendProbe() {
	if !l.beginPublish() {
		return
	}
	number, base := l.win.Probe()
	o := Outgoing{Kind: wire.KindProbe, ID: base, Secret: l.name, seq: number, Data: l.streamHeader}
	if err := l.pub.publishAfterQueued(l.dest, o); err != nil {
		l.unconfirmed.Add(-1)
		l.pub.cfg.Logger.Debug("link: not asked", "pid", l.pub.cfg.PID, "to", l.dest.PID, "err", err)
		return
	}
	l.probesSent++
}

// HasRoom reports whether a message of a size can be sent without waiting.
func (l *Link) HasRoom(size uint64) bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.hasRoom(size)
}

// hasRoom is Room for a caller that holds l.mu. The end of a stream or a message has no bytes, and need not wait for others.
func (l *Link) hasRoom(size uint64) bool {
	return l.win.HasRoom(size) && (size == 0 || l.inflight.HasRoom())
}
