package raft_test

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"math/rand/v2"
	"os"
	"path/filepath"
	"reflect"
	"slices"
	"strconv"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/natsfabric/natsfabric/fabric"
	cluster "github.com/natsfabric/natsfabric/fabric/classic/raft"
	"github.com/natsfabric/natsfabric/internal/natstest"
)

// receiveTimeout is much longer than anything in these tests takes.
const receiveTimeout = 30 * time.Second

// begin starts the server pid on a node that joins with fc.
func begin(t *testing.T, pid int, fc fabric.Config, cfg cluster.Config) *cluster.Member {
	t.Helper()
	fc.Cluster, fc.PID = "c", fabric.PID(strconv.Itoa(pid))
	node := natstest.Must(fabric.Join(t.Context(), fc))(t)
	t.Cleanup(func() { node.Leave(context.WithoutCancel(t.Context())) })
	m := natstest.Must(cluster.New(node, cfg))(t)
	t.Cleanup(func() { _ = m.Close(natstest.Within(t, receiveTimeout)) }) // what is left behind is the test's business
	return m
}

// neverFails is the OnError of a server whose messages must all be sent.
func neverFails(t *testing.T) func(*cluster.Envelope, error) {
	return func(e *cluster.Envelope, err error) { t.Errorf("%+v: %v", e, err) }
}

// start starts five servers as vibhor1403/Raft does: each has a list of all.
func start(t *testing.T) (servers []cluster.Server) {
	t.Helper()
	url, pids := natstest.Start(t).URL(), []int{1, 2, 3, 4, 5}
	for _, pid := range pids {
		servers = append(servers, begin(t, pid, fabric.Config{URL: url}, cluster.Config{Peers: pids, Silence: receiveTimeout, OnError: neverFails(t)}))
	}
	return servers
}

// counts receives until each has so many messages as it is to get, or is silent, and
// returns how many came to each from each.
func counts(servers []cluster.Server, want func(pid int) int) [][]int {
	n := len(servers) + 1
	got := make([][]int, n)
	var wg sync.WaitGroup
	for _, s := range servers {
		row := make([]int, n)
		got[s.Pid()] = row
		wg.Go(func() {
			left := want(s.Pid())
			for e := range s.Inbox() {
				if e.MsgId == int64(row[e.SendBy]) { // in order, and once
					row[e.SendBy]++
				}
				if left--; left == 0 {
					return
				}
			}
		})
	}
	wg.Wait()
	return got
}

// The load test of vibhor1403/Raft: random sends and broadcasts among five, and every
// message counted. Here they are in order, too.
func TestClusterLoad(t *testing.T) {
	natstest.Medium(t)
	const total, sends = 5, 100_000
	servers := start(t)
	want := make([][]int, total+1)
	for i := range want[1:] {
		want[i+1] = make([]int, total+1)
	}
	r := rand.New(rand.NewPCG(1, 2))
	message := []string{"hello", "hi", "how are you", "hello its long day", "hoho"}
	plan := make([][]*cluster.Envelope, total+1)
	for range sends {
		// Each pair has its own count, so a message to one is numbered for that one, and a
		// broadcast is one message to each.
		from, to := 1+r.IntN(total), 1+r.IntN(total)
		receivers := []int{to}
		if r.IntN(total+2) == 0 {
			receivers = servers[from-1].Peers()
		}
		for _, to := range receivers {
			if to != from {
				plan[from] = append(plan[from], &cluster.Envelope{SendTo: to, SendBy: from, MsgId: int64(want[to][from]), Msg: message[r.IntN(len(message))]})
				want[to][from]++
			}
		}
	}
	var wg sync.WaitGroup
	for _, s := range servers {
		wg.Go(func() {
			for _, e := range plan[s.Pid()] {
				s.Outbox() <- e
			}
			close(s.Outbox())
		})
	}
	all := counts(servers, func(pid int) int {
		n := 0
		for _, k := range want[pid] {
			n += k
		}
		return n
	})
	wg.Wait()
	if !reflect.DeepEqual(all, want) {
		t.Errorf("received %v, want %v", all, want)
	}
}

func TestBroadcast(t *testing.T) {
	const total, each = 5, 1000
	servers := start(t)
	for _, s := range servers {
		if got := s.Peers(); len(got) != total-1 || slices.Contains(got, s.Pid()) {
			t.Errorf("Peers of %d are %v", s.Pid(), got)
		}
		go func() {
			for i := range each {
				s.Outbox() <- &cluster.Envelope{SendTo: cluster.BROADCAST, MsgId: int64(i), Msg: "hello"}
			}
		}()
	}
	for to, row := range counts(servers, func(int) int { return each * (total - 1) })[1:] {
		for from, n := range row[1:] {
			if from != to && n != each {
				t.Errorf("%d received %d messages of %d, want %d", to+1, n, from+1, each)
			}
		}
	}
	for _, s := range servers {
		// An envelope is counted a moment after it has passed the channel.
		natstest.Eventually(t, "the counts", func() bool { return s.MsgSent() >= each && s.MsgRcvd() >= each*(total-1) })
		if s.MsgSent() != each || s.MsgRcvd() != each*(total-1) {
			t.Errorf("%d counts %d sent and %d received", s.Pid(), s.MsgSent(), s.MsgRcvd())
		}
	}
}

// The availability test of vibhor1403/Raft: servers broadcast while one of them has not
// been started, and it receives everything when it is. In mode Durable it need not have
// run ever before.
func TestAvailability(t *testing.T) {
	natstest.Medium(t)
	const total, each = 5, 200
	s := natstest.Start(t)
	pids := []int{1, 2, 3, 4, 5}
	durable := func(pid int) *cluster.Member {
		return begin(t, pid, fabric.Config{URL: s.URL(), Mailbox: fabric.Mailbox{On: true}}, cluster.Config{Peers: pids, Mode: fabric.Durable, OnError: neverFails(t)})
	}
	var up []*cluster.Member
	var wg sync.WaitGroup
	for _, pid := range pids[:total-1] {
		m := durable(pid)
		up = append(up, m)
		go func() {
			for range m.Inbox() {
			}
		}()
	}
	for _, m := range up {
		wg.Go(func() {
			for i := range each {
				m.Outbox() <- &cluster.Envelope{SendTo: cluster.BROADCAST, MsgId: int64(i), Msg: "hello"}
			}
			if err := m.Close(t.Context()); err != nil {
				t.Errorf("%d: %v", m.Pid(), err)
			}
		})
	}
	wg.Wait()
	last := durable(total)
	next := make([]int64, total+1) // by sender
	for range (total - 1) * each {
		e := natstest.Await(t, fmt.Sprint("more than the messages ", next), last.Inbox())
		if e.MsgId != next[e.SendBy] || e.SendTo != cluster.BROADCAST || e.Msg != "hello" {
			t.Fatalf("%+v, want number %d", e, next[e.SendBy])
		}
		next[e.SendBy]++
	}
}

// The length test of vibhor1403/Raft, in which 10^6 bytes are more than a NATS server
// takes at once.
func TestMessageLength(t *testing.T) {
	servers := start(t)
	x := &cluster.Envelope{SendTo: -1, SendBy: 1, Msg: make([]byte, 1_000_000)}
	servers[0].Outbox() <- x
	want := natstest.Must(json.Marshal(x))(t)
	for _, s := range servers[1:] {
		e := natstest.Await(t, fmt.Sprint("a message at ", s.Pid()), s.Inbox())
		if got, err := json.Marshal(e); err != nil || string(got) != string(want) {
			t.Errorf("%d received %d bytes of JSON, want %d", s.Pid(), len(got), len(want))
		}
	}
}

// Values arrive as JSON has them, and a server that is not there is told of.
func TestEnvelopes(t *testing.T) {
	s := natstest.Start(t)
	failed := make(chan error, 10) // more than there are
	cfg := cluster.Config{Mode: fabric.Acked, OnError: func(_ *cluster.Envelope, err error) { failed <- err }}
	b, a := begin(t, 1, fabric.Config{URL: s.URL()}, cfg), begin(t, 2, fabric.Config{URL: s.URL()}, cfg)
	for _, c := range []struct{ in, want any }{
		{"x", "x"}, {7, 7.0}, {nil, nil}, {[]int{1}, []any{1.0}}, {struct{ A int }{1}, map[string]any{"A": 1.0}},
	} {
		a.Outbox() <- &cluster.Envelope{SendTo: 1, SendBy: 77, MsgId: 3, Msg: c.in}
		if e := <-b.Inbox(); e.SendBy != 2 || e.SendTo != 1 || e.MsgId != 3 || !reflect.DeepEqual(e.Msg, c.want) {
			t.Errorf("%#v arrived as %+v", c.in, e)
		}
	}
	a.Outbox() <- &cluster.Envelope{SendTo: 5, Msg: "x"}
	if err := <-failed; !errors.Is(err, fabric.ErrNoPeer) {
		t.Errorf("a send to nobody: %v", err)
	}
	if a.MsgFailed() != 1 || a.MsgSent() != 5 || b.MsgRcvd() != 5 || b.MsgForeign() != 0 {
		t.Errorf("counted %d failed, %d sent, %d received", a.MsgFailed(), a.MsgSent(), b.MsgRcvd())
	}
}

// A server that does not receive does not keep a broadcast from those after it.
func TestBroadcastPastAFullServer(t *testing.T) {
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		var servers []*cluster.Member
		for pid := 1; pid <= 3; pid++ {
			servers = append(servers, begin(t, pid, fabric.Config{Conn: s.Connect(), Inbox: fabric.Inbox{Messages: 10}}, cluster.Config{Peers: []int{1, 2, 3}}))
		}
		var received atomic.Int64
		go func() {
			for range servers[2].Inbox() {
				received.Add(1)
			}
		}()
		sent := int64(0)
		for full := false; !full; {
			select {
			case servers[0].Outbox() <- &cluster.Envelope{SendTo: cluster.BROADCAST, Msg: "x"}:
				sent++
			case <-time.After(time.Minute): // fake
				full = true
			}
		}
		if got := received.Load(); got != sent {
			t.Errorf("server 3 received %d of %d messages while server 2 does not receive", got, sent)
		}
	})
}

// Servers start one after the other, however long that takes. The inbox closes some time after that, whether
// messages come or not.
func TestSilence(t *testing.T) {
	for _, talks := range []bool{true, false} {
		natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
			cfg := cluster.Config{Peers: []int{1, 2}, Silence: 2 * time.Second}
			first := begin(t, 1, fabric.Config{Conn: s.Connect()}, cfg)
			time.Sleep(time.Minute)
			second := begin(t, 2, fabric.Config{Conn: s.Connect()}, cfg)
			if talks {
				second.Outbox() <- &cluster.Envelope{SendTo: 1, Msg: "hello"}
				if e := <-first.Inbox(); e == nil || e.Msg != "hello" {
					t.Errorf("got %v, want a message", e)
				}
			}
			began := time.Now()
			if e, ok := <-first.Inbox(); ok {
				t.Errorf("got %v, want the end of the inbox", e)
			}
			if d := time.Since(began); d < time.Second || d > time.Minute {
				t.Errorf("the inbox was closed after %v", d)
			}
		})
	}
}

// A program of vibhor1403/Raft: it names servers by the pids of config.json, sends before all of them are
// there, closes the outboxes, reads until the silence, and begins again with the same pids. It never leaves.
func TestProgramThatNeverLeaves(t *testing.T) {
	natstest.Slow(t)
	t.Parallel()
	url := natstest.Start(t).URL()
	conf := filepath.Join(t.TempDir(), "config.json")
	if err := os.WriteFile(conf, []byte("\uFEFF"+`{"object": {"total": 3, "Servers": [
		{"mypid": 1, "url": "127.0.0.1:100001"}, {"mypid": 2, "url": "127.0.0.1:100002"}, {"mypid": 3, "url": "127.0.0.1:100003"}]}}`), 0o600); err != nil {
		t.Fatal(err)
	}
	const lease = time.Minute
	open := func(pid int) cluster.Server {
		pids := natstest.Must(cluster.Pids(conf))(t)
		s, err := cluster.Open(t.Context(), fabric.Config{Cluster: "c", PID: fabric.PID(strconv.Itoa(pid)), URL: url, Lease: lease},
			cluster.Config{Peers: pids, Await: true, Silence: 4 * time.Second}) // longer than anything else takes
		natstest.Check(t, err)
		return s
	}
	long := make([]byte, 1_000_000)
	for round := range 2 {
		began := time.Now()
		servers := []cluster.Server{open(1), open(2)}
		for i := range 100 {
			for _, s := range servers {
				s.Outbox() <- &cluster.Envelope{SendTo: cluster.BROADCAST, SendBy: s.Pid(), MsgId: int64(i), Msg: "hello"}
			}
		}
		servers[0].Outbox() <- &cluster.Envelope{SendTo: 3, MsgId: 100, Msg: long}
		servers = append(servers, open(3))
		var wg sync.WaitGroup
		got := make([]map[int]int64, len(servers))
		for i, s := range servers {
			close(s.Outbox())
			wg.Go(func() {
				got[i] = map[int]int64{}
				for e := range s.Inbox() {
					if e.MsgId != got[i][e.SendBy] {
						t.Errorf("%d gets message %d of %d, want %d", s.Pid(), e.MsgId, e.SendBy, got[i][e.SendBy])
					}
					got[i][e.SendBy]++
				}
			})
		}
		wg.Wait()
		if got[0][2] != 100 || got[1][1] != 100 || got[2][1] != 101 || got[2][2] != 100 {
			t.Errorf("round %d: got %v, want 100 from each other, and 101 from 1 at 3", round, got)
		}
		if d := time.Since(began); d > lease {
			t.Errorf("round %d took %v: the pids were not given back", round, d)
		}
	}
}
