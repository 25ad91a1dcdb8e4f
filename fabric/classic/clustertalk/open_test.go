package clustertalk_test

import (
	"fmt"
	"testing"
	"time"

	"github.com/natsfabric/natsfabric/fabric"
	cluster "github.com/natsfabric/natsfabric/fabric/classic/clustertalk"
	"github.com/natsfabric/natsfabric/internal/natstest"
)

// Peers are what users of ClusterTalk know, and Close gives the pid back.
func TestOpen(t *testing.T) {
	t.Parallel()
	url := natstest.Start(t).URL()
	const lease = time.Minute
	open := func(pid fabric.PID) *cluster.Member {
		m, err := cluster.Open(t.Context(), fabric.Config{Cluster: "c", PID: pid, URL: url, Lease: lease}, cluster.Config{Self: true})
		natstest.Check(t, err)
		t.Cleanup(func() { m.Close(t.Context()) })
		return m
	}
	first, second := open("1"), open("2")
	if got := fmt.Sprint(second.Peers()); got != "[1 2]" {
		t.Errorf("Peers() = %s, want [1 2]", got)
	}
	second.Outbox() <- &cluster.Envelope{Pid: cluster.BROADCAST, Msg: "hello there"}
	if e := <-first.Inbox(); e.Pid != 2 || e.Msg != "hello there" {
		t.Errorf("got %+v", e)
	}
	began := time.Now()
	for range 2 {
		natstest.Check(t, second.Close(t.Context()))
	}
	select {
	case e, ok := <-second.Inbox():
		t.Errorf("after Close, the inbox has %v, %v; programs of ClusterTalk do not expect its end", e, ok)
	default:
	}
	open("2")
	if d := time.Since(began); d > lease*3/4 { // otherwise it is free after a lease
		t.Errorf("the pid was free after %v", d)
	}
}
