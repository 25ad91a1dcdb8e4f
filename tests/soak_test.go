package tests

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"io"
	"runtime"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/nats-io/nats.go/jetstream"

	"github.com/natsfabric/natsfabric/balance"
	"github.com/natsfabric/natsfabric/election"
	"github.com/natsfabric/natsfabric/fabric"
	"github.com/natsfabric/natsfabric/internal/base/pause"
	"github.com/natsfabric/natsfabric/internal/natstest"
	"github.com/natsfabric/natsfabric/internal/natstest/nodetest"
)

var steadyFor = flag.Duration("steady", 0, "keep a fabric busy for so `long`, and compare what it uses at the beginning and at the end; 10m is the campaign")

// A usageSample is the resources that the nodes of this process and their server use at one moment.
type usageSample struct {
	heap, goroutines, consumers, records int
	leave                                int // microseconds until another member sees a leave
}

// median returns the median of one field of the readings.
func median(list []usageSample, field func(usageSample) int) int {
	values := make([]int, 0, len(list))
	for _, r := range list {
		values = append(values, field(r))
	}
	slices.Sort(values)
	return values[len(values)/2]
}

// TestSteady checks that resource use does not grow under a load that uses every feature.
func TestSteady(t *testing.T) {
	if *steadyFor == 0 {
		t.Skip("takes minutes: run with -steady 10m")
	}
	window := min(*steadyFor/4, time.Minute)
	s := natstest.StartProcesses(t, 1)
	ctx, stop := context.WithCancel(natstest.Within(t, *steadyFor+5*nodetest.WaitTimeout))
	var wg sync.WaitGroup
	defer wg.Wait()
	defer stop()
	w := &soakWorkload{t: t, url: s.URL(), ctx: ctx}
	for i := range 4 {
		w.nodes = append(w.nodes, nodetest.Join(t, s.URL(), nodetest.NumberedPID(i), func(c *fabric.Config) { c.Mailbox.On = true }))
	}
	for i, n := range w.nodes {
		wg.Go(func() { w.receive(n) })
		wg.Go(func() { w.send(n, nodetest.NumberedPID((i+1)%len(w.nodes))) })
		wg.Go(func() { w.lead(n) })
	}
	left := make(chan time.Duration)
	wg.Go(func() { w.joinAndLeave(left) })

	js := natstest.JetStream(t, s.Connect())
	var first, last, recent []usageSample
	seen := 0 // how many windows are over
	for began := time.Now(); time.Since(began) < *steadyFor; {
		var r usageSample
		r.leave = int(natstest.Await(t, "a guest that comes and leaves", left).Microseconds())
		r.measure(ctx, t, js)
		if recent = append(recent, r); time.Since(began) > window*time.Duration(seen+1) {
			seen++
			t.Logf("%v: %+v", window*time.Duration(seen), recent[len(recent)/2])
			recent = nil
		}
		switch at := time.Since(began); {
		case at > window && at < 2*window: // the first window warms up
			first = append(first, r)
		case at > *steadyFor-window:
			last = append(last, r)
		}
	}
	if len(first) == 0 || len(last) == 0 {
		t.Fatalf("%d and %d readings", len(first), len(last))
	}
	for _, c := range []struct {
		name  string
		field func(usageSample) int
		share int // of the first value that the last may be more, in percent
		slack int
	}{
		{"bytes of heap", func(r usageSample) int { return r.heap }, 10, 4 << 20},
		{"goroutines", func(r usageSample) int { return r.goroutines }, 5, 5},
		{"consumers", func(r usageSample) int { return r.consumers }, 0, 0},
		{"records of the bucket", func(r usageSample) int { return r.records }, 0, 2},
		{"microseconds until a leave is seen", func(r usageSample) int { return r.leave }, 50, 20_000},
	} {
		before, after := median(first, c.field), median(last, c.field)
		t.Logf("%s: %d at the beginning, %d at the end", c.name, before, after)
		if after > before+before*c.share/100+c.slack {
			t.Errorf("%s grow from %d to %d in %v", c.name, before, after, *steadyFor)
		}
	}
	t.Logf("%d messages, %d terms, %d visits", w.messages.Load(), w.terms.Load(), w.visits.Load())
}

// measure fills in the current resource use of the process and the server.
func (r *usageSample) measure(ctx context.Context, t *testing.T, js jetstream.JetStream) {
	t.Helper()
	runtime.GC()
	var m runtime.MemStats
	runtime.ReadMemStats(&m)
	r.heap, r.goroutines = int(m.HeapAlloc), runtime.NumGoroutine()
	account := natstest.Must(js.AccountInfo(ctx))(t)
	bucket := natstest.Must(js.Stream(ctx, "KV_fab_t_production"))(t)
	r.consumers, r.records = account.Consumers, int(bucket.CachedInfo().State.Msgs)
}

// A soakWorkload is the load of TestSteady.
type soakWorkload struct {
	t     *testing.T
	url   string
	ctx   context.Context
	nodes []*fabric.Node

	messages, terms, visits atomic.Int64
}

// check fails the test with an error, unless the work has ended.
func (w *soakWorkload) check(what string, err error) {
	if err != nil && w.ctx.Err() == nil {
		w.t.Errorf("%s: %v", what, err)
	}
}

// receive handles every message, reads every stream, and replies to requests, including those to a service.
func (w *soakWorkload) receive(n *fabric.Node) {
	_, err := n.JoinTopic(w.ctx, "news")
	w.check("join a topic", err)
	var wg sync.WaitGroup
	defer wg.Wait()
	wg.Go(func() {
		w.check("serve", n.Serve(w.ctx, "echo", 1, func(_ context.Context, m *fabric.Message) ([]byte, error) { return m.Data, nil }))
	})
	wg.Go(func() {
		for {
			s, err := n.AcceptStream(w.ctx)
			if err != nil {
				w.check("accept a stream", err)
				return
			}
			_, err = io.Copy(io.Discard, s)
			w.check("read a stream", errors.Join(err, s.Close()))
		}
	})
	err = n.Handle(w.ctx, 4, func(_ context.Context, m *fabric.Message) ([]byte, error) {
		w.messages.Add(1)
		return m.Data, nil
	})
	w.check("handle", err)
}

// send sends messages of each mode, requests and broadcasts.
func (w *soakWorkload) send(n *fabric.Node, to fabric.PID) {
	small, large := make([]byte, 100), make([]byte, 2<<20)
	for i := 0; w.ctx.Err() == nil; i++ {
		send := func(mode fabric.Mode, data []byte) {
			w.check(mode.String(), n.SendMsg(w.ctx, &fabric.Message{To: to, Mode: mode, Data: data}))
		}
		send(fabric.Standard, small)
		send(fabric.Fast, small)
		send(fabric.Reliable, small)
		send(fabric.Acked, small)
		if i%10 == 0 { // a receiver remembers many ids, so a high rate would take some MiB
			send(fabric.Durable, small)
		}
		if i%100 == 0 {
			send(fabric.Reliable, large)
		}
		_, err := n.Request(w.ctx, to, small)
		w.check("request", err)
		w.check("broadcast", n.Broadcast(w.ctx, small))
		w.check("publish", n.Publish(w.ctx, "news", small))
		if i%10 == 5 { // by then all serve
			_, err := n.Anycast(w.ctx, "echo", small)
			w.check("service", err)
			for _, err := range n.Gather(w.ctx, fabric.Query{Topic: "news", Count: 3}, small) {
				w.check("ask a topic", err)
			}
		}
		if i%100 == 50 {
			s, err := n.OpenStream(w.ctx, to, "file", int64(len(large)))
			if err == nil {
				_, err = s.Write(large)
				err = errors.Join(err, s.Close())
			}
			w.check("stream", err)
		}
		pause.For(w.ctx, 10*time.Millisecond)
	}
}

// lead campaigns against the other nodes, and leads briefly each time.
func (w *soakWorkload) lead(n *fabric.Node) {
	e, err := election.New(n, election.Config{Name: "x"})
	if err != nil {
		w.check("election", err)
		return
	}
	for w.ctx.Err() == nil {
		term, err := e.Campaign(w.ctx)
		if err != nil {
			w.check("campaign", err)
			return
		}
		w.terms.Add(1)
		pause.For(w.ctx, 50*time.Millisecond)
		w.check("resign", term.Resign(context.WithoutCancel(w.ctx)))
	}
}

// joinAndLeave makes guests join the fabric and a group, receive durable messages and leave. It reports how
// long the first node takes to see each guest leave.
func (w *soakWorkload) joinAndLeave(left chan<- time.Duration) {
	for i := 0; w.ctx.Err() == nil; i++ {
		pid := fabric.PID(fmt.Sprint("guest", i%5)) // the record of a name that left is kept for an hour
		n, err := fabric.Join(w.ctx, fabric.Config{Cluster: "t", PID: pid, URL: w.url, Mailbox: fabric.Mailbox{On: true, Ends: true}})
		if err != nil {
			w.check("join", err)
			return
		}
		w.check("send to a guest", w.nodes[0].SendMsg(w.ctx, &fabric.Message{To: pid, Mode: fabric.Durable, Data: []byte("hello")}))
		for m, err := range n.Messages(w.ctx) { // broadcasts, too
			w.check("receive", err)
			if err == nil && m.Mode == fabric.Durable {
				w.check("done", m.Done(w.ctx, nil))
				break
			}
		}
		g, err := balance.Join(w.ctx, n, balance.Config{Group: "g", Mode: balance.Overlap})
		if err == nil {
			err = g.Leave(w.ctx)
		}
		w.check("group", err)
		began := time.Now()
		err = n.Leave(context.WithoutCancel(w.ctx))
		w.check("leave", err)
		_, err = nodetest.WaitForView(w.ctx, w.nodes[0], func(v fabric.View) bool {
			return !slices.ContainsFunc(v.Members, func(m fabric.Member) bool { return m.PID == pid })
		})
		w.check("view", err)
		w.visits.Add(1)
		select {
		case left <- time.Since(began):
		case <-w.ctx.Done():
		}
	}
}
