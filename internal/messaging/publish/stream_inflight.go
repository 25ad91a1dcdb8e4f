package publish

import (
	"container/list"
	"sync"
	"time"

	"github.com/natsfabric/natsfabric/internal/protocol/window"
)

// peerStreams is what all byte streams to one PID share. They have one in-flight limit, because they take the same path:
// with a limit for each, thousands of streams would queue more than the server buffers for the reader. Writers that find
// the limit reached wait first come, first served.
//
// The message link to that PID has a limit of its own, so that a request does not wait for its turn among the streams.
type peerStreams struct {
	open int // the number of streams; guarded by linkTable.mu

	mu       sync.Mutex // guards the fields below and those of each inflightShare; no other lock is acquired while it is held
	inflight window.InflightLimit
	waiting  list.List // of *inflightShare
}

// An inflightShare is one stream's part of the bytes in flight to its peer.
type inflightShare struct {
	peer *peerStreams

	bytes   uint64        // admitted, and not acknowledged
	closed  bool          // the stream has ended, and nothing more is counted for it
	place   *list.Element // in peer.waiting; nil unless the writer waits
	wanted  uint64        // the size of the part that waits
	settled chan struct{} // closed when that part is admitted, or the stream has ended
}

// request asks to send size bytes. It returns nil if they may be sent now, and otherwise a channel that is closed when they
// may. A caller that stops waiting must end the stream.
func (s *inflightShare) request(size uint64) <-chan struct{} {
	p := s.peer
	p.mu.Lock()
	defer p.mu.Unlock()
	if s.closed {
		return nil
	}
	if p.inflight.HasRoom() { // then nobody waits
		s.admit(size)
		return nil
	}
	s.wanted, s.settled = size, make(chan struct{})
	s.place = p.waiting.PushBack(s)
	return s.settled
}

// admit counts size bytes as in flight. The caller holds peer.mu.
func (s *inflightShare) admit(size uint64) {
	s.bytes += size
	s.peer.inflight.Sent(size, time.Now)
}

// stopWaiting removes the stream from the queue, and wakes its writer. The caller holds peer.mu.
func (s *inflightShare) stopWaiting() {
	if s.place != nil {
		s.peer.waiting.Remove(s.place)
		s.place = nil
		close(s.settled)
	}
}

// observeRTT records the round trip of the stream's first probe.
func (s *inflightShare) observeRTT(rtt time.Duration) {
	s.peer.mu.Lock()
	defer s.peer.mu.Unlock()
	s.peer.inflight.ObserveRTT(rtt)
}

// handleAck records that up to bytes more bytes have arrived. lost means that the ack caused a retransmission.
func (s *inflightShare) handleAck(bytes uint64, lost bool, now time.Time) {
	s.peer.mu.Lock()
	defer s.peer.mu.Unlock()
	if lost {
		s.peer.inflight.DiscardSample()
	}
	s.release(min(bytes, s.bytes), now)
}

// close releases all bytes of a stream that has ended.
func (s *inflightShare) close(now time.Time) {
	s.peer.mu.Lock()
	defer s.peer.mu.Unlock()
	s.closed = true
	s.stopWaiting()
	if s.bytes > 0 {
		s.peer.inflight.DiscardSample() // these bytes have not arrived, so they say nothing about the rate
		s.release(s.bytes, now)
	}
}

// release counts bytes as no longer in flight, and admits the waiting parts that fit. The caller holds peer.mu.
func (s *inflightShare) release(bytes uint64, now time.Time) {
	p := s.peer
	s.bytes -= bytes
	p.inflight.HandleAck(bytes, now)
	for p.waiting.Len() > 0 && p.inflight.HasRoom() {
		next := p.waiting.Front().Value.(*inflightShare)
		next.admit(next.wanted)
		next.stopWaiting()
	}
}
