package intake

import (
	"encoding/binary"
	"hash/crc32"
	"io"
	"time"

	"github.com/natsfabric/natsfabric/internal/errdefs"
	"github.com/natsfabric/natsfabric/internal/wake"
	"github.com/natsfabric/natsfabric/internal/window"
	"github.com/natsfabric/natsfabric/internal/wire"
)

// A Stream is the reading end of a stream of bytes. Read and Finish may be called at the same time.
type Stream struct {
	Link *Link
	Name string
	Size int64 // how many bytes were announced, -1 if that was not said

	readable wake.Signal // Read should look again

	// Link.mu guards the fields below.
	read   int64    // bytes
	parts  [][]byte // accepted and not read
	crc    uint32   // of all that was accepted
	err    error    // why nothing more comes; io.EOF is acknowledged when the reader closes
	closed bool     // the reader has closed the stream
}

// Streams returns the streams that wait to be accepted.
func (s *Links) Streams() <-chan *Stream { return s.acceptQueue }

// FindStream returns the link of a stream, even if the link is over. The first probe begins the link, if
// open says that the node takes new streams; greeting is the payload of that probe. If there is no such
// link, FindStream returns nil, and the sender of a probe is told so. stray is true if something other
// than a probe came on an unknown link.
func (s *Links) FindStream(from string, t wire.Tag, header []byte, open bool) (l *Link, stray bool) {
	s.mu.Lock()
	defer s.mu.Unlock()
	switch {
	case s.byName(t.Secret) != nil:
		return s.lookup(from, t, true), false
	case t.Kind != wire.KindProbe:
		return nil, true
	}
	l = newLink(s, from, t)
	l.isStream = true
	size, n := binary.Uvarint(header)
	if t.ID != 1 || n <= 0 || len(header)-n > wire.MaxStreamName || !open || !s.makeRoomFor(from, true) {
		s.Acks.Add(l) // it has no window: there is no such link
		return nil, false
	}
	l.stream = &Stream{Link: l, Name: string(header[n:]), Size: int64(size) - 1, readable: wake.NewSignal()}
	select {
	case s.acceptQueue <- l.stream:
	default:
		s.Acks.Add(l)
		return nil, false
	}
	l.win = window.NewReceiver(s.initialWindow(l))
	s.links[l.Name] = l
	return l, false
}

// HandleProbe takes in a probe of a link that FindStream returned.
func (l *Link) HandleProbe(t wire.Tag, now time.Time) { l.handleProbe(t.Seq, now) }

// OpenStreams returns how many streams the program has not closed.
func (s *Links) OpenStreams() (n int) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, l := range s.links {
		if l.isStream {
			n++
		}
	}
	return n
}

// processStreamPart is judge for a part of a stream. The caller holds l.mu.
func (l *Link) processStreamPart(a *Arrival) (more bool) {
	s, it := l.stream, &a.Item
	if s == nil { // the link is over
		switch {
		case !l.fullyRead: // the writer has sent the end again
		case it.More || !it.HasCRC:
			l.win = nil // there is more than was announced, or it was aborted
		default:
			l.win.Accepted(0)
		}
		return false
	}
	if it.Kind != wire.KindPart {
		a.Result = Invalid
		return false
	}
	crc := crc32.Update(s.crc, wire.Castagnoli, it.Data)
	if it.HasCRC && crc != it.CRC {
		a.Result, a.Err = Invalid, errChecksum
		return false // as if the part had not come: it comes again
	}
	s.crc = crc
	defer s.readable.Set()
	if !it.More && it.HasCRC && (s.err == nil || s.err == io.EOF) {
		s.err = io.EOF
		l.win.Pause() // the writer waits until the reader closes the stream
		return false
	}
	l.win.Accepted(it.Size())
	switch {
	case s.err != nil:
	case it.More:
		s.parts = append(s.parts, it.Data)
	default:
		s.err = errdefs.ErrStreamAborted
	}
	return true
}

// fail ends the stream with err. It returns true if the writer had ended it before. The caller holds Link.mu.
func (s *Stream) fail(err error) (ended bool) {
	if ended = s.err != nil; !ended {
		s.err = err
	}
	s.readable.Set()
	return ended
}

// Complete reports whether the writer has ended the stream and all of it has come.
func (s *Stream) Complete() bool {
	s.Link.mu.Lock()
	defer s.Link.mu.Unlock()
	return s.err == io.EOF
}

// Read reads bytes that have come. If there are none, it waits. It returns errdefs.ErrClosed if the channel
// closed is closed meanwhile.
func (s *Stream) Read(p []byte, closed <-chan struct{}) (int, error) {
	if len(p) == 0 {
		return 0, nil
	}
	for {
		n, wait, err := s.tryRead(p)
		if !wait {
			return n, err
		}
		select {
		case <-s.readable:
		case <-closed:
			return 0, errdefs.ErrClosed
		}
	}
}

// tryRead reads bytes that have come. wait is true if there are none, and more may come.
func (s *Stream) tryRead(p []byte) (n int, wait bool, err error) {
	l := s.Link
	l.mu.Lock()
	defer l.mu.Unlock()
	if len(s.parts) == 0 {
		return 0, s.err == nil, s.err
	}
	n = copy(p, s.parts[0])
	s.read += int64(n)
	messages := uint64(0)
	if s.parts[0] = s.parts[0][n:]; len(s.parts[0]) == 0 {
		s.parts[0] = nil
		s.parts = s.parts[1:]
		messages = 1
	}
	if l.win != nil && l.win.Consume(messages, uint64(n)) {
		l.queueAck()
	}
	return n, false, nil
}

// Finish ends the stream for its reader. abort says that the reader could not use what it has read. If
// Finish returns true, the caller must at once tell the writer what Link.Word returns, because the
// reader's node may leave now.
func (s *Stream) Finish(abort bool) (sendAck bool) {
	l := s.Link
	l.links.mu.Lock()
	defer l.links.mu.Unlock()
	l.mu.Lock()
	defer l.mu.Unlock()
	if s.closed {
		return false
	}
	s.closed = true
	switch {
	case s.err == io.EOF && !abort && len(s.parts) == 0:
		l.win.Accepted(0) // the end, for which the writer waits
	case s.err == nil && !abort && s.read == s.Size:
		s.err, l.fullyRead = io.ErrClosedPipe, true // only the end is missing: judgeStream accepts it when it comes
	case s.err == nil, s.err == io.EOF:
		s.err, l.win = io.ErrClosedPipe, nil // the writer is told that there is no such link
	}
	if l.links.links[l.Name] == l {
		l.links.closeLink(l, s.err) // this keeps the window, because the stream has ended
	}
	s.parts = nil
	l.updateAck()
	return true
}
