package conn

import (
	"sync/atomic"
	"testing"
	"time"

	"github.com/nats-io/nats.go"

	"github.com/natsfabric/natsfabric/internal/natstest"
)

// TestDroppedWhileStopping: the counts of a node can be read while Stop waits for a server that does not read.
func TestDroppedWhileStopping(t *testing.T) {
	s := natstest.Start(t)
	var busy atomic.Bool // the server reads nothing
	writes, ready := make(chan struct{}), make(chan struct{})
	nc := s.Connect(nats.InProcessServer(s.Link().Tap(func([]byte) {
		if busy.Load() {
			writes <- struct{}{}
			<-ready
		}
	})))
	w := NewScope(t.Context(), nc)
	defer w.Cancel()
	natstest.Must(w.SubscribeChan("x", make(chan *nats.Msg, 1)))(t)
	natstest.Flush(t, nc)
	busy.Store(true)
	natstest.Publish(t, nc, "y", nil)
	<-writes // nats.go holds its lock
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
	busy.Store(false)
	close(ready)
	<-ended
}
