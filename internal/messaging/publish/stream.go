package publish

import (
	"context"
	"fmt"
	"math"
	"time"

	"github.com/natsfabric/natsfabric/internal/errdefs"
	"github.com/natsfabric/natsfabric/internal/protocol/window"
	"github.com/natsfabric/natsfabric/internal/protocol/wire"
)

// A streamState is what the link of a byte stream has in addition to a message link.
type streamState struct {
	// Every probe carries header and probeType, so that the receiver learns of the stream even if the first
	// probe is lost.
	header    []byte // the size and the name of the stream
	probeType string
	openedAt  time.Time
	share     inflightShare

	// Link.mu guards the fields below.
	accepted bool // the reader's program has accepted the stream
	ended    bool // the end of the stream, or an abort, has been sent
	queued   bool // the writer waits for the in-flight limit
	// keepaliveAt is when the stream next probes, if it expects no ack then.
	keepaliveAt time.Time
}

// OpenStream creates the link for a byte stream to a process, and announces it with a probe. header describes
// the stream to the receiver. incarnation is this node's, or 0 if it has none.
func (pub *Publisher) OpenStream(to string, header []byte, incarnation uint64) (*Link, error) {
	l, err := pub.newStream(to, &streamState{header: header, probeType: wire.StreamProbeType(incarnation), openedAt: time.Now()})
	if err != nil {
		return nil, err
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	l.started = true
	l.startProbeTimer()
	l.sendProbe()
	return l, nil
}

// newStream registers the link of a stream, unless too many are open to the receiver.
func (pub *Publisher) newStream(to string, st *streamState) (*Link, error) {
	table := &pub.links
	table.mu.Lock()
	defer table.mu.Unlock()
	peer := table.streams[to]
	if peer == nil {
		peer = new(peerStreams)
		table.streams[to] = peer
	}
	if peer.open >= wire.MaxStreamsPerPeer {
		return nil, fmt.Errorf("%w: %d are open to this process, which is the limit: close some first", errdefs.ErrTooManyStreams, wire.MaxStreamsPerPeer)
	}
	peer.open++
	st.share.peer, st.keepaliveAt = peer, st.openedAt.Add(streamKeepaliveInterval)
	l := pub.newLink(&Dest{PID: to, replyPrefix: pub.cfg.Subjects.Reply(pub.cfg.PID, to), OneWayKind: wire.KindSend})
	l.dest.Subject = pub.cfg.Subjects.Chunk(to, l.name)
	l.stream = st
	l.win = window.NewSender(wire.FirstStreamGrant)
	l.timer = newProbeTimer(st.openedAt)
	return l, nil
}

// IsStream reports whether the link carries a byte stream.
func (l *Link) IsStream() bool { return l.stream != nil }

// isOpenStream reports whether the link carries a stream that has started and not failed. The caller holds
// l.mu.
func (l *Link) isOpenStream() bool { return l.err == nil && l.IsStream() && l.started }

// AwaitSpace waits until the window has space, and returns the size of the largest part that fits. A stream's
// window can be smaller than a usual part, so the writer must cut its parts to this size.
func (l *Link) AwaitSpace(ctx context.Context) (int, error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	for l.err == nil && !l.hasRoom(1) {
		if err := l.awaitRoom(ctx, sendOptions{}); err != nil {
			return 0, err
		}
	}
	return int(min(l.win.FreeBytes(), wire.MaxPart)), l.err
}

// Write sends one part of a stream. It blocks while the window is full, or the streams to this peer have too much in
// flight. After an error, the caller must end the stream.
func (l *Link) Write(ctx context.Context, it *wire.Item) error {
	if size := it.Size(); size > 0 {
		if err := l.awaitAdmission(ctx, size); err != nil {
			return err
		}
	}
	return l.send(ctx, it, sendOptions{})
}

// awaitAdmission waits until the in-flight limit of the peer admits size bytes, or the link fails.
func (l *Link) awaitAdmission(ctx context.Context, size uint64) error {
	settled := l.stream.share.request(size)
	if settled == nil {
		return nil
	}
	l.setQueued(true)
	defer l.setQueued(false)
	select {
	case <-settled:
		return nil
	case <-ctx.Done():
		return fmt.Errorf("the streams to %s have too much in flight: %w", l.dest.PID, context.Cause(ctx))
	case <-l.pub.ctx.Done():
		return errdefs.ErrClosed
	}
}

func (l *Link) setQueued(queued bool) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.stream.queued = queued
}

// releaseShare returns acknowledged bytes to the in-flight limit of the peer. The end of a stream is acknowledged only
// when the reader closes it, and it may be in one packet with data. That data has arrived, and must not hold up other
// streams meanwhile. The caller holds l.mu.
func (l *Link) releaseShare(ackedBytes uint64, lost bool, now time.Time) {
	if onlyEndLeft := l.stream.ended && l.win.Acked()+2 == l.win.Next(); onlyEndLeft {
		ackedBytes = math.MaxUint64
	}
	l.stream.share.handleAck(ackedBytes, lost, now)
}

// tickKeepalive makes the probe timer of an idle stream follow the keepalives, which show the reader that the writer is
// still there. The caller holds l.mu.
func (l *Link) tickKeepalive(now time.Time) {
	l.timer.due = l.stream.keepaliveAt
	if !now.Before(l.stream.keepaliveAt) {
		l.stream.keepaliveAt = now.Add(streamKeepaliveInterval)
	}
}

// AwaitAccept waits until the reader's program has accepted the stream, or until the link fails.
func (l *Link) AwaitAccept(ctx context.Context) error {
	l.mu.Lock()
	defer l.mu.Unlock()
	for !l.stream.accepted {
		if l.err != nil {
			return l.err
		}
		if err := l.awaitProgress(ctx, 0); err != nil {
			return err
		}
	}
	return nil
}

// handleStreamAck records what an ack with the given code says about a stream, and reports whether the stream
// has just been accepted. The caller holds l.mu, and has not set l.responded for this ack yet.
func (l *Link) handleStreamAck(code string, now time.Time) (accepted bool) {
	if !l.responded {
		l.stream.share.observeRTT(now.Sub(l.stream.openedAt))
	}
	if l.stream.accepted || code == wire.CodeNotAccepted {
		return false
	}
	l.stream.accepted = true
	return true
}

// failRejected fails a stream whose receiver has replied "no such link" with the given code.
func (l *Link) failRejected(code string) {
	l.mu.Lock()
	responded := l.responded
	l.mu.Unlock()
	switch {
	case code == wire.CodeTooManyStreams:
		l.Fail(fmt.Errorf("%w: %w: %s must accept or close some first", errdefs.ErrStreamAborted, errdefs.ErrTooManyStreams, l.To()))
	case responded:
		l.Fail(fmt.Errorf("%w: %s did not accept the stream, or has aborted it", errdefs.ErrStreamAborted, l.To()))
	default:
		l.Fail(fmt.Errorf("%w: %s did not accept the stream: it has aborted it, is leaving, or runs a release that allows only 64 streams",
			errdefs.ErrStreamAborted, l.To()))
	}
}

// Remove removes a finished stream from the publisher.
func (l *Link) Remove() { l.pub.links.remove(l) }

// Abandon aborts a stream without blocking. The abort is sent as soon as the window has space, and then the
// link closes. If that takes longer than wire.LinkStallTimeout, the link closes anyway, and the reader
// times out because the keepalives stop.
func (l *Link) Abandon() {
	if l.Err() != nil || !l.pub.cfg.Go(func() {
		defer l.Fail(errdefs.ErrStreamAborted)
		ctx, cancel := context.WithTimeout(l.pub.ctx, wire.LinkStallTimeout)
		defer cancel()
		// There is no caller to report errors to. If send fails because of an earlier abort, wait for that one.
		_ = l.send(ctx, &wire.Item{Kind: wire.KindPart}, sendOptions{})
		_ = l.AwaitAcked(ctx)
	}) {
		l.Fail(errdefs.ErrStreamAborted)
	}
}

// AbortStreams sends an abort on every open stream, because the node is leaving. It waits neither for window
// space nor for acks. A reader that misses the abort learns of it from the view, or times out.
func (pub *Publisher) AbortStreams() {
	ctx, cancel := context.WithCancel(pub.ctx)
	cancel() // so that send does not wait
	for _, l := range pub.Links() {
		if l.IsStream() {
			_ = l.send(ctx, &wire.Item{Kind: wire.KindPart}, sendOptions{}) // fails if the window is full or the stream has ended
		}
	}
}
