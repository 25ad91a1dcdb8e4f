package clustertalk_test

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"reflect"
	"strconv"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/natsfabric/natsfabric/fabric"
	cluster "github.com/natsfabric/natsfabric/fabric/classic/clustertalk"
	"github.com/natsfabric/natsfabric/internal/natstest"
)

// testTimeout bounds a test of ClusterTalk's own.
const testTimeout = 60 * time.Second

func join(t *testing.T, s *natstest.Server, pid fabric.PID) *fabric.Node {
	t.Helper()
	cfg := fabric.Config{Cluster: "c", PID: pid, Conn: s.Connect()}
	n := natstest.Must(fabric.Join(natstest.Within(t, testTimeout), cfg))(t)
	t.Cleanup(func() { n.Leave(context.WithoutCancel(t.Context())) })
	return n
}

func serve(t *testing.T, n *fabric.Node, cfg cluster.Config) *cluster.Member {
	t.Helper()
	s := natstest.Must(cluster.New(n, cfg))(t)
	t.Cleanup(func() { _ = s.Close(natstest.Within(t, time.Second)) }) // what is left behind is the test's business
	return s
}

// start starts servers 0 to n-1, which know each other.
func start(t *testing.T, n int) []*cluster.Member {
	t.Helper()
	s := natstest.Start(t)
	nodes := make([]*fabric.Node, n)
	var wg sync.WaitGroup
	for i := range n {
		wg.Go(func() {
			nodes[i] = join(t, s, fabric.PID(strconv.Itoa(i)))
		})
	}
	wg.Wait()
	servers := make([]*cluster.Member, n)
	for i, node := range nodes {
		natstest.Must(node.AwaitMembers(natstest.Within(t, testTimeout), n))(t)
		servers[i] = serve(t, node, cluster.Config{OnError: func(e *cluster.Envelope, err error) { t.Errorf("%d: %+v: %v", i, e, err) }})
		if got := len(servers[i].Peers()); got != n-1 {
			t.Fatalf("server %d has %d peers", i, got)
		}
	}
	return servers
}

// sendMessages is ClusterTalk's, without its pauses.
func sendMessages(outbox chan *cluster.Envelope, count int, to int, from int) {
	for i := range count {
		outbox <- &cluster.Envelope{Pid: to, MsgId: int64(i), Msg: strconv.Itoa(from) + ":" + strconv.Itoa(i)}
	}
}

// receive returns an error unless each of the senders' messages comes once and in
// order, and nothing else does. (ClusterTalk was content with 95 of 100.)
func receive(s *cluster.Member, count int, senders ...int) error {
	next := map[int]int{}
	deadline := time.After(testTimeout)
	for range count * len(senders) {
		select {
		case e, ok := <-s.Inbox():
			if !ok {
				return fmt.Errorf("%d: the inbox is closed", s.Pid())
			}
			if want := fmt.Sprintf("%d:%d", e.Pid, next[e.Pid]); e.Msg != want || e.MsgId != int64(next[e.Pid]) {
				return fmt.Errorf("%d: received %+v, want %s", s.Pid(), e, want)
			}
			next[e.Pid]++
		case <-deadline:
			return fmt.Errorf("%d: received only %v", s.Pid(), next)
		}
	}
	for _, from := range senders {
		if next[from] != count {
			return fmt.Errorf("%d: received %v", s.Pid(), next)
		}
	}
	return nil
}

func TestOneWaySend(t *testing.T) {
	servers := start(t, 2)
	const count = 10_000
	go sendMessages(servers[0].Outbox(), count, 1, 0)
	natstest.Check(t, receive(servers[1], count, 0))
	natstest.Check(t, servers[0].Close(t.Context()))
	if got := servers[0].Stats(); got != (cluster.Stats{Sent: count}) {
		t.Errorf("Stats = %+v", got)
	}
	// An envelope is counted a moment after it has passed the channel.
	natstest.Eventually(t, "the count", func() bool { return servers[1].Stats().Received >= count })
	if got := servers[1].Stats(); got != (cluster.Stats{Received: count}) {
		t.Errorf("Stats = %+v", got)
	}
}

// Five servers, as ClusterTalk has it, but so many messages that it takes seconds.
func TestBroadcast(t *testing.T) {
	servers := start(t, 5)
	const count = 2000
	var wg sync.WaitGroup
	for i, s := range servers {
		go sendMessages(s.Outbox(), count, cluster.BROADCAST, i)
		wg.Go(func() {
			if err := receive(s, count, s.Peers()...); err != nil {
				t.Error(err)
			}
		})
	}
	wg.Wait()
}

func TestHugeMessages(t *testing.T) {
	natstest.Medium(t)
	servers := start(t, 2)
	const count, size = 10, 10_000_000
	go func() {
		for i := range count {
			servers[0].Outbox() <- &cluster.Envelope{Pid: 1, Msg: strings.Repeat(strconv.Itoa(i%10), size)}
		}
	}()
	for i := range count {
		e := natstest.Await(t, fmt.Sprint("message ", i), servers[1].Inbox())
		if msg, ok := e.Msg.(string); !ok || msg != strings.Repeat(strconv.Itoa(i%10), size) {
			t.Fatalf("message %d has %d bytes, or is another", i, len(msg))
		}
	}
}

func TestRing(t *testing.T) {
	const size, count = 20, 500
	servers := start(t, size)
	for i := 1; i < size; i++ {
		s := servers[i]
		go func() {
			for e := range s.Inbox() {
				e.Pid = (i + 1) % size
				s.Outbox() <- e // the same envelope goes on
			}
		}()
	}
	go sendMessages(servers[0].Outbox(), count, 1, size-1) // as if from the last
	natstest.Check(t, receive(servers[0], count, size-1))
}

func TestEnvelopes(t *testing.T) {
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		type failure struct {
			e   *cluster.Envelope
			err error
		}
		failures := make(chan failure, 10) // more than there are
		a := serve(t, join(t, s, "1"), cluster.Config{
			Mode: fabric.Acked, OnError: func(e *cluster.Envelope, err error) { failures <- failure{e, err} },
		})
		b := serve(t, join(t, s, "2"), cluster.Config{
			Capacity: -1, OnError: func(e *cluster.Envelope, err error) { failures <- failure{e, err} },
		})
		native := join(t, s, "3")
		named := join(t, s, "web-1")
		if got := a.Peers(); !reflect.DeepEqual(got, []int{2, 3}) {
			t.Errorf("Peers() = %v, want 2 and 3", got)
		}
		for _, msg := range []any{"", "x", []byte("y"), nil, 7, int64(-7), 1.5, true, []string{"a", "b"}, map[string]any{"k": []any{"v"}}} {
			in := cluster.Envelope{Pid: 2, MsgId: -5, Msg: msg}
			a.Outbox() <- &in
			if e := <-b.Inbox(); e.Pid != 1 || e.MsgId != -5 || !reflect.DeepEqual(e.Msg, msg) {
				t.Errorf("%#v arrived as %+v", msg, e)
			}
			if in.Pid != 2 {
				t.Error("the envelope was changed")
			}
		}

		// A node without the adapter sends and gets bytes.
		natstest.Check(t, native.Send(t.Context(), "2", []byte("plain")))
		if e := <-b.Inbox(); e.Pid != 3 || !reflect.DeepEqual(e.Msg, []byte("plain")) {
			t.Errorf("a plain message arrived as %+v", e)
		}
		a.Outbox() <- &cluster.Envelope{Pid: 3, Msg: "hello"}
		if m, err := native.Receive(t.Context()); err != nil || string(m.Data) != "hello" {
			t.Errorf("the native node received %+v, %v", m, err)
		}

		// Envelopes that cannot be sent, and messages that are no envelopes, are reported and counted.
		for _, c := range []struct {
			e    *cluster.Envelope
			want error
		}{
			{&cluster.Envelope{Pid: 9, Msg: "nobody"}, fabric.ErrNoPeer},
			{&cluster.Envelope{Pid: -7, Msg: "no pid"}, nil},
			{&cluster.Envelope{Pid: 2, Msg: func() {}}, nil},
			{nil, nil},
		} {
			a.Outbox() <- c.e
			if f := <-failures; f.e != c.e || f.err == nil || c.want != nil && !errors.Is(f.err, c.want) {
				t.Errorf("sending %+v failed with %+v, want %v", c.e, f, c.want)
			}
		}
		for _, m := range []*fabric.Message{{To: "2", Type: "other"}, {To: "2", Type: "C1", Data: []byte("{")}} {
			natstest.Check(t, native.SendMsg(t.Context(), m))
			if f := <-failures; f.e != nil || f.err == nil {
				t.Errorf("%+v gives %+v", m, f)
			}
		}
		natstest.Check(t, named.Send(t.Context(), "2", nil))
		<-failures
		_, err := native.Request(t.Context(), "2", nil)
		if e, ok := errors.AsType[*fabric.RemoteError](err); !ok || e.Code == "" {
			t.Errorf("a request gets %v", err)
		}
		<-failures
		if got, want := a.Stats(), (cluster.Stats{Sent: 11, Failed: 4}); got != want {
			t.Errorf("a's Stats = %+v, want %+v", got, want)
		}
		if got, want := b.Stats(), (cluster.Stats{Received: 11, Foreign: 4}); got != want {
			t.Errorf("b's Stats = %+v, want %+v", got, want)
		}
		if _, err := cluster.New(named, cluster.Config{}); !errors.Is(err, fabric.ErrConfig) {
			t.Errorf("New with PID web-1: %v", err)
		}
	})
}

// Close sends what the outbox holds.
func TestCloseSends(t *testing.T) {
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		a := serve(t, join(t, s, "1"), cluster.Config{})
		b := serve(t, join(t, s, "2"), cluster.Config{})
		const count = cluster.DefaultCapacity
		sendMessages(a.Outbox(), count, 2, 1)
		natstest.Check(t, a.Close(t.Context()))
		if got := a.Stats().Sent; got != count {
			t.Errorf("%d sent, want %d", got, count)
		}
		natstest.Check(t, receive(b, count, 1))
	})
}

// Close ends although the program goes on sending, faster than the receiver receives.
func TestCloseWhileSending(t *testing.T) {
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		a := serve(t, join(t, s, "1"), cluster.Config{})
		b := serve(t, join(t, s, "2"), cluster.Config{Capacity: -1})
		ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
		var wg sync.WaitGroup
		defer func() { cancel(); wg.Wait() }()
		wg.Go(func() {
			for ctx.Err() == nil {
				select {
				case a.Outbox() <- &cluster.Envelope{Pid: 2, Msg: "x"}:
				case <-ctx.Done():
				}
			}
		})
		wg.Go(func() {
			for ctx.Err() == nil {
				select {
				case <-b.Inbox():
					time.Sleep(10 * time.Millisecond) // fake
				case <-ctx.Done():
				}
			}
		})
		time.Sleep(time.Second) // the outbox is full
		natstest.Check(t, a.Close(ctx))
		if n := a.Stats().Sent; n < cluster.DefaultCapacity {
			t.Errorf("%d sent, want what the outbox held", n)
		}
	})
}

// Nothing is lost, repeated or reordered over a restart of the server, and a receiver
// that does not receive makes the sender wait.
func TestReliable(t *testing.T) {
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		a := serve(t, join(t, s, "1"), cluster.Config{})
		b := serve(t, join(t, s, "2"), cluster.Config{Capacity: -1})
		pad := bytes.Repeat([]byte("x"), 10_000)
		const count = 2500 // with the padding more than the window takes, and the outbox
		sent := make(chan int, 1)
		go func() {
			for i := range count {
				select {
				case a.Outbox() <- &cluster.Envelope{Pid: 2, MsgId: int64(i), Msg: pad}:
				case <-time.After(10 * time.Second): // nobody receives
					sent <- i
					a.Outbox() <- &cluster.Envelope{Pid: 2, MsgId: int64(i), Msg: pad}
				}
			}
		}()
		n := <-sent
		t.Logf("%d messages were sent to somebody who does not receive", n)
		for i := range count {
			if i == n/2 {
				s.Restart()
			}
			if e := <-b.Inbox(); e.MsgId != int64(i) {
				t.Fatalf("received %d, want %d", e.MsgId, i)
			}
		}
		natstest.Check(t, a.Close(t.Context()))
		if _, ok := <-a.Inbox(); ok {
			t.Error("the inbox is open after Close")
		}
	})
}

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
