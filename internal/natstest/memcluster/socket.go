package memcluster

import (
	"bytes"
	"io"
	"net"
	"sync"
	"sync/atomic"
)

// A socket is a link's connection to a server, whose host can fall silent or freeze.
type socket struct {
	net.Conn
	server        int
	handshakeDone atomic.Bool
	silent        atomic.Bool
	thawed        atomic.Pointer[chan struct{}] // closed when a freeze ends; nil without one

	closeOnce sync.Once
	closed    chan struct{}
}

// silence makes the socket discard everything until it is closed. During the handshake it closes
// the socket instead, because the client waits with its lock held, which would stop fake time.
func (s *socket) silence() {
	if !s.handshakeDone.Load() {
		s.Close()
		return
	}
	s.silent.Store(true)
}

// freeze holds all bytes until thaw. Like silence, it closes a socket during the handshake.
func (s *socket) freeze() {
	if !s.handshakeDone.Load() {
		s.Close()
		return
	}
	s.thawed.CompareAndSwap(nil, new(make(chan struct{})))
}

func (s *socket) thaw() {
	if thawed := s.thawed.Swap(nil); thawed != nil {
		close(*thawed)
	}
}

func (s *socket) awaitThaw() {
	if thawed := s.thawed.Load(); thawed != nil {
		select {
		case <-*thawed:
		case <-s.closed:
		}
	}
}

func (s *socket) Read(b []byte) (int, error) {
	n, err := s.Conn.Read(b)
	s.awaitThaw()
	if s.silent.Load() {
		<-s.closed
		return 0, io.EOF
	}
	if !s.handshakeDone.Load() && bytes.Contains(b[:n], []byte("PONG\r\n")) {
		s.handshakeDone.Store(true)
	}
	return n, err
}

func (s *socket) Write(b []byte) (int, error) {
	s.awaitThaw()
	if s.silent.Load() {
		return len(b), nil
	}
	n, err := s.Conn.Write(b)
	if s.silent.Load() { // the server has ended meanwhile, which the client must not learn
		return len(b), nil
	}
	return n, err
}

func (s *socket) Close() error {
	s.closeOnce.Do(func() { close(s.closed) })
	return s.Conn.Close()
}

func (s *socket) isClosed() bool {
	select {
	case <-s.closed:
		return true
	default:
		return false
	}
}
