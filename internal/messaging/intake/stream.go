package intake

import (
	"fmt"
	"hash/crc32"
	"io"
	"time"

	"github.com/natsfabric/natsfabric/internal/base/wake"
	"github.com/natsfabric/natsfabric/internal/errdefs"
	"github.com/natsfabric/natsfabric/internal/protocol/wire"
)

// A Stream is the reading end of a byte stream. Read and Finish may be called concurrently.
type Stream struct {
	Link *Link
	Name string
	Size int64 // the announced size in bytes, or -1 if unknown

	readable wake.Signal // wakes Read when there is data or an error

	// Link.mu guards the fields below.
	read   int64    // bytes read so far
	total  int64    // bytes accepted so far
	parts  [][]byte // accepted, but not read yet
	crc    uint32   // checksum of all accepted bytes
	err    error    // why no more data will arrive; io.EOF is acknowledged only when the reader closes
	closed bool     // the reader has closed the stream

	accepted    bool // the program has accepted the stream
	writer      writer
	extraWindow int64     // the part of the window that is reserved from Links.windows
	windowStart time.Time // when the reader started on the current window
	windowRead  int64     // bytes read since then
}

// HandleProbe handles a probe on a link that FindStream returned.
func (l *Link) HandleProbe(t wire.Tag, now time.Time) { l.handleProbe(t.Seq, now) }

// processStreamPart is processItem for a part of a stream. The caller holds l.mu.
func (l *Link) processStreamPart(a *Arrival) (more bool) {
	s, it := l.stream, &a.Item
	if s == nil { // the link is closed
		switch {
		case !l.fullyRead: // the writer retransmitted the end of the stream
		case it.More || !it.HasCRC:
			l.win = nil // more data than announced, or an abort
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
		return false // treat the part as lost, so that the sender retransmits it
	}
	s.crc = crc
	defer s.readable.Set()
	isEnd := !it.More && it.HasCRC            // an abort has no checksum
	intact := s.err == nil || s.err == io.EOF // after io.EOF, the end is a retransmission
	if isEnd && intact {
		s.err = io.EOF
		l.win.Pause() // withhold the ack, so that the writer waits until the reader closes the stream
		return false
	}
	l.win.Accepted(it.Size())
	switch {
	case s.err != nil:
	case it.More:
		s.parts = append(s.parts, it.Data)
		s.total += int64(len(it.Data))
	default:
		s.err = errdefs.ErrStreamAborted
	}
	return true
}

// fail ends the stream with err, unless it has already ended, and reports whether it had. The caller holds
// Link.mu.
func (s *Stream) fail(err error) (ended bool) {
	if ended = s.err != nil; !ended {
		s.err = err
	}
	s.readable.Set()
	return ended
}

// Complete reports whether the writer has closed the stream and all of its data has arrived.
func (s *Stream) Complete() bool {
	s.Link.mu.Lock()
	defer s.Link.mu.Unlock()
	return s.err == io.EOF
}

// Read reads buffered data, and blocks while there is none. It returns errdefs.ErrClosed if closed is
// closed during the wait.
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

// tryRead is a non-blocking Read. wait is true if no data is buffered but more may arrive.
func (s *Stream) tryRead(p []byte) (n int, wait bool, err error) {
	l := s.Link
	l.mu.Lock()
	defer l.mu.Unlock()
	if s.isTooLong() { // at once, because a reader that stops at Size would not notice
		return 0, false, fmt.Errorf("%w: it is longer than the %d announced bytes; "+
			"its writer must announce -1 if the size is not known", errdefs.ErrStreamAborted, s.Size)
	}
	if len(s.parts) == 0 && s.err == io.EOF && s.read < s.Size {
		return 0, false, fmt.Errorf("%w: it has ended after %d of %d announced bytes", errdefs.ErrStreamAborted, s.read, s.Size)
	}
	if len(s.parts) == 0 {
		return 0, s.err == nil, s.err
	}
	n = copy(p, s.parts[0])
	s.read += int64(n)
	messages := uint64(0)
	s.parts[0] = s.parts[0][n:]
	if len(s.parts[0]) == 0 {
		s.parts[0] = nil
		s.parts = s.parts[1:]
		messages = 1
	}
	if l.stream != nil {
		s.growWindow(n)
	}
	s.releaseWindow()
	if l.win != nil && l.win.Consume(messages, uint64(n)) {
		l.queueAck()
	}
	return n, false, nil
}

// isTooLong reports whether more bytes have arrived than were announced. The caller holds Link.mu.
func (s *Stream) isTooLong() bool { return s.Size >= 0 && s.total > s.Size }

// Finish closes the reading end. abort means that the reader could not use what it has read. If Finish
// returns true, the caller must send Link.NextAck to the writer immediately, because the reader's node may
// be about to leave.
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
	case s.err == io.EOF && !abort && len(s.parts) == 0 && s.read >= s.Size:
		l.win.Accepted(0) // acknowledge the end of the stream, which the writer waits for
	case s.err == nil && !abort && s.read == s.Size && !s.isTooLong():
		s.err, l.fullyRead = io.ErrClosedPipe, true // only the end is missing: processStreamPart accepts it later
	case s.err == nil, s.err == io.EOF:
		s.err, l.win = io.ErrClosedPipe, nil // the writer gets "no such link"
	}
	if l.links.links[l.Name] == l {
		l.links.closeLink(l, s.err) // keeps the window, because s.err is set
	}
	s.parts = nil
	s.releaseWindow()
	l.updateAck()
	return true
}
