package conn

import (
	"net"
	"sync/atomic"
	"testing"
	"time"

	"github.com/nats-io/nats.go"

	"github.com/natsfabric/natsfabric/internal/natstest"
)

// A slowServer reads nothing while it is busy.
type slowServer struct {
	nats.InProcessConnProvider
	busy  atomic.Bool
	write chan struct{} // gets a token from each write that waits
	ready chan struct{} // closed when the server is not busy any more
}

func (s *slowServer) InProcessConn() (net.Conn, error) {
	c, err := s.InProcessConnProvider.InProcessConn()
	return slowConn{c, s}, err
}

type slowConn struct {
	net.Conn
	s *slowServer
}

func (c slowConn) Write(p []byte) (int, error) {
	if c.s.busy.Load() {
		c.s.write <- struct{}{}
		<-c.s.ready
	}
	return c.Conn.Write(p)
}

// TestDroppedWhileStopping: the counts of a node can be read while Stop waits for a server that does not read.
func TestDroppedWhileStopping(t *testing.T) {
	s := natstest.Start(t)
	slow := &slowServer{InProcessConnProvider: s.Provider(), write: make(chan struct{}), ready: make(chan struct{})}
	nc := s.Connect(nats.InProcessServer(slow))
	w := NewWork(t.Context(), nc)
	defer w.Cancel()
	natstest.Must(w.SubscribeChan("x", make(chan *nats.Msg, 1)))(t)
	natstest.Flush(t, nc)
	slow.busy.Store(true)
	natstest.Publish(t, nc, "y", nil)
	<-slow.write // nats.go holds its lock
	ended := make(chan struct{})
	go func() { w.Stop(); close(ended) }()
	natstest.Eventually(t, "Stop to begin", w.Stopped)
	read := natstest.Go(w.Dropped)
	select {
	case <-read:
	case <-ended:
		t.Error("Stop does not wait, so this test shows nothing")
	case <-time.After(10 * time.Second):
		t.Error("Dropped waits for Stop")
	}
	slow.busy.Store(false)
	close(slow.ready)
	<-ended
}
