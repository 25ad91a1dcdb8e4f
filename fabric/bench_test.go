//go:build unix

package fabric

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"hash/crc32"
	"math/rand/v2"
	"os"
	"runtime"
	"slices"
	"strings"
	"sync/atomic"
	"syscall"
	"testing"
	"time"
	"unsafe"

	"github.com/nats-io/nats-server/v2/server"
	"github.com/nats-io/nats.go"

	"github.com/natsfabric/natsfabric/internal/nats/conn"
	"github.com/natsfabric/natsfabric/internal/natstest"
	"github.com/natsfabric/natsfabric/internal/protocol/wire"
)

// benchLink is two connections over TCP to a server in this process, with a raw
// subscription and a node at the far end of them: what is compared shares
// everything but the layer under test.
type benchLink struct {
	tx, rx *nats.Conn
	a, b   *Node
	got    atomic.Int64  // by the raw subscription
	want   atomic.Int64  // at which done is sent to
	done   chan struct{} // capacity 1
}

// startGatedNode starts a node with a connection like those that nodes make themselves.
func startGatedNode(b *testing.B, s *server.Server, pid PID, noBatch bool, opts ...nats.Option) (*nats.Conn, *Node) {
	g := &conn.Gate{PingTimeout: time.Minute}
	nc := connect(b, s, append(opts, nats.PingInterval(conn.ClientPingFactor*g.PingTimeout), func(o *nats.Options) error {
		g.Install(o)
		return nil
	})...)
	g.Attach(nc)
	return nc, startNode(b, nc, pid, nil, func(c *transportConfig) {
		c.gate = g
		c.noBatch = noBatch
		c.mode = Fast // for Send, which cannot name a mode
	})
}

func newBenchLink(b *testing.B, s *server.Server, inProcess, noBatch bool) *benchLink {
	opts := []nats.Option{nats.SkipSubjectValidation()}
	if inProcess {
		opts = append(opts, nats.InProcessServer(s))
	}
	l := &benchLink{done: make(chan struct{}, 1)}
	l.tx, l.a = startGatedNode(b, s, "a", noBatch, opts...)
	l.rx, l.b = startGatedNode(b, s, "b", noBatch, opts...)
	sub, err := l.rx.Subscribe("raw.c1.test.u.b.a", func(*nats.Msg) {
		if l.got.Add(1) == l.want.Load() {
			l.done <- struct{}{}
		}
	})
	natstest.Check(b, err)
	natstest.Check(b, sub.SetPendingLimits(-1, -1))
	natstest.Flush(b, l.rx)
	return l
}

func (l *benchLink) close() {
	l.a.transport.close()
	l.b.transport.close()
	l.tx.Close()
	l.rx.Close()
}

// rawReply publishes with plain nats.go, and with a reply subject, as the fabric does.
func (l *benchLink) rawReply(b *testing.B, n int, reply string, datas ...[]byte) {
	l.want.Add(int64(n * len(datas)))
	for range n {
		for _, data := range datas {
			if err := l.tx.PublishRequest("raw.c1.test.u.b.a", reply, data); err != nil {
				b.Fatal(err)
			}
		}
	}
	<-l.done
}

// rawMsgs publishes n messages like m, and returns when they have arrived.
func (l *benchLink) rawMsgs(b *testing.B, n int, reply string, m Message) {
	if m.Header == nil {
		l.rawReply(b, n, reply, m.Data)
		return
	}
	l.want.Add(int64(n))
	msg := &nats.Msg{Subject: "raw.c1.test.u.b.a", Reply: reply, Header: m.Header, Data: m.Data}
	for range n {
		if err := l.tx.PublishMsg(msg); err != nil {
			b.Fatal(err)
		}
	}
	<-l.done
}

// node sends n messages from a node to b, and returns when b has received them.
func (l *benchLink) node(b *testing.B, from *Node, mode Mode, n int, data []byte) {
	l.nodeMsgs(b, from, n, Message{Mode: mode, Data: data})
}

// nodeMsgs is like node, for messages like m.
func (l *benchLink) nodeMsgs(b *testing.B, from *Node, n int, m Message) {
	m.To = "b"
	ctx, cancel := context.WithCancelCause(b.Context())
	defer cancel(nil)
	go func() {
		for range n {
			var err error
			if m.Mode == Fast && m.Header == nil {
				err = from.Send(ctx, "b", m.Data)
			} else {
				err = from.SendMsg(ctx, &m)
			}
			if err != nil {
				cancel(err)
				return
			}
		}
	}()
	for range n {
		if _, err := l.b.Receive(ctx); err != nil {
			b.Fatal(err)
		}
	}
}

// usedTime is the wall and the CPU time of this process so far.
func usedTime() (wall time.Time, cpu time.Duration) {
	var r syscall.Rusage
	_ = syscall.Getrusage(syscall.RUSAGE_SELF, &r)
	return time.Now(), time.Duration(r.Utime.Nano() + r.Stime.Nano())
}

type cost struct{ wall, cpu time.Duration }

// add adds what f costs.
func (c *cost) add(f func()) {
	w, u := usedTime()
	f()
	w1, u1 := usedTime()
	c.wall += w1.Sub(w)
	c.cpu += u1 - u
}

// ratios are those of one cost to another, round by round.
type ratios struct{ wall, cpu []float64 }

func (r *ratios) add(a, b cost) {
	r.wall = append(r.wall, float64(a.wall)/float64(b.wall))
	r.cpu = append(r.cpu, float64(a.cpu)/float64(b.cpu))
}

// report reports the medians.
func (r *ratios) report(b *testing.B, name string) {
	b.ReportMetric(median(r.wall), name)
	b.ReportMetric(median(r.cpu), name+"-cpu")
}

// measure returns what f costs. It begins without garbage, as package testing has each
// benchmark begin: or f would pay for what was measured before it. And it begins with memory that
// the system has provided, as a program has that runs for long: or it would be luck who pays for
// that.
func measure(f func()) (c cost) {
	heap := make([]byte, 64<<20)
	for i := 0; i < len(heap); i += os.Getpagesize() {
		heap[i] = 1
	}
	runtime.GC()
	c.add(f)
	return c
}

func median(xs []float64) float64 {
	slices.SortFunc(xs, cmp.Compare[float64])
	return xs[len(xs)/2]
}

// BenchmarkSend compares one-way messages with raw publishes: x-raw is the share
// of the raw throughput, x-raw-cpu of the raw messages for the same CPU time of
// sender, server and receiver; the same of raw publishes with a reply subject are
// x-reply and x-reply-cpu. Medians of rounds, in each of which bursts take turns.
// In the traced rows, the messages and the raw publishes have the same trace header.
func BenchmarkSend(b *testing.B) {
	for _, way := range []string{"bare", "gathered", "reliable", "traced"} {
		for _, size := range []int{16, 128, 1024} {
			b.Run(fmt.Sprintf("%s/%d", way, size), func(b *testing.B) {
				m := Message{Mode: Fast, Data: make([]byte, size)}
				switch way {
				case "reliable":
					m.Mode = Reliable
				case "traced":
					m.Header = nats.Header{"traceparent": {"00-0123456789abcdef0123456789abcdef-0123456789abcdef-01"}}
				}
				compare(b, way == "bare", m)
			})
		}
	}
}

// BenchmarkLarge is BenchmarkSend with 10 MB, beside raw publishes of the parts alone, without
// flow control, so that what the receiver misses is lost; and beside the same that both ends
// check and the receiver joins.
func BenchmarkLarge(b *testing.B) {
	l := newBenchLink(b, startServer(b), false, false)
	const size, round = 10_000_000, 10
	data := make([]byte, size)
	rand.NewChaCha8([32]byte{}).Read(data)
	parts := slices.Collect(slices.Chunk(data, wire.MaxPart))
	joined := l.join(b, size)
	for _, beside := range []struct {
		name string
		raw  func()
	}{
		{"parts", func() { l.rawReply(b, round, "", parts...) }},
		{"joined", func() { joined(round, parts) }},
	} {
		b.Run(beside.name, func(b *testing.B) {
			l.compareLarge(b, round, round*size, beside.raw,
				func() { l.node(b, l.a, Reliable, round, data) })
		})
	}
}

// join returns what publishes parts, which are size bytes, n times, and returns when the far
// end has put them together. Both ends compute a checksum, and there is nothing else: it is
// what a message in parts costs at least, with nothing for one that is lost.
func (l *benchLink) join(b *testing.B, size int) func(n int, parts [][]byte) {
	var whole []byte
	sum, got := uint32(0), make(chan struct{}, 1)
	sub, err := l.rx.Subscribe("raw.c1.test.join", func(m *nats.Msg) {
		if whole == nil {
			var memory strings.Builder // as the receiver of parts has it: not cleared
			memory.Grow(size)
			memory.WriteByte(0)
			whole = unsafe.Slice(unsafe.StringData(memory.String()), size)[:0]
		}
		sum = crc32.Update(sum, wire.Castagnoli, m.Data)
		if whole = append(whole, m.Data...); len(whole) == size {
			whole = nil
			got <- struct{}{}
		}
	})
	if err == nil {
		err = errors.Join(sub.SetPendingLimits(-1, -1), l.rx.Flush())
	}
	natstest.Check(b, err)
	return func(n int, parts [][]byte) {
		go func() {
			sum := uint32(0)
			for range n {
				for _, part := range parts {
					sum = crc32.Update(sum, wire.Castagnoli, part)
					if err := l.tx.Publish("raw.c1.test.join", part); err != nil {
						b.Error(err)
					}
				}
			}
		}()
		for range n {
			<-got
		}
	}
}

// compare has a node send m, which is also published, in bursts that take turns. Each round
// has connections of its own: some pairs are several percent faster than others for as long as
// they last.
func compare(b *testing.B, noBatch bool, m Message) {
	const bursts = 5
	// It fits an inbox, and the sender is at most 10 MB ahead: beyond that, the cost is that of the
	// memory of what waits.
	burst := min(50_000, 10_000_000/len(m.Data))
	// With as much live memory the garbage collector runs seldom, as in a program that has some, and
	// a run says the same as the next.
	live := make([]byte, 256<<20)
	for i := 0; i < len(live); i += os.Getpagesize() {
		live[i] = 1
	}
	defer runtime.KeepAlive(live)
	s := startServer(b)
	var toRaw, toReply ratios
	var total time.Duration
	for b.Loop() {
		l := newBenchLink(b, s, false, noBatch)
		raw := func() { l.rawMsgs(b, burst, "", m) }
		node := func() { l.nodeMsgs(b, l.a, burst, m) }
		withReply := func() { l.rawMsgs(b, burst, "raw._.000000.b.s.1000", m) }
		raw()
		node()
		runtime.GC()
		var r, n, a cost
		for range bursts {
			r.add(raw)
			n.add(node)
			a.add(withReply)
		}
		toRaw.add(r, n)
		toReply.add(a, n)
		total += n.wall
		l.check(b)
		l.close()
	}
	toRaw.report(b, "x-raw")
	toReply.report(b, "x-reply")
	rate(b, bursts*burst, bursts*burst*len(m.Data), total)
}

// compareLarge compares rounds of so many messages, and bytes in all.
func (l *benchLink) compareLarge(b *testing.B, round, bytes int, raw, node func()) {
	raw()
	node()
	var toRaw ratios
	var total time.Duration
	for b.Loop() {
		r, n := measure(raw), measure(node)
		toRaw.add(r, n)
		total += n.wall
	}
	toRaw.report(b, "x-raw")
	l.check(b)
	rate(b, round, bytes, total)
}

// rate reports what each iteration has sent, all of them in total.
func rate(b *testing.B, msgs, bytes int, total time.Duration) {
	b.ReportMetric(float64(msgs*b.N)/total.Seconds(), "msg/s")
	b.ReportMetric(float64(bytes*b.N)/1e6/total.Seconds(), "MB/s")
}

// check fails if the far end has lost something.
func (l *benchLink) check(b *testing.B) {
	if s := l.b.Stats(); s.Rejected+s.Dropped+s.Invalid != 0 {
		b.Errorf("%+v", s)
	}
}

// BenchmarkRequest compares requests, one at a time and 64 at once, over TCP and in
// process, with nc.Request on connections without a node: x-raw-p50 is the median latency
// over the raw one, x-raw the throughput over the raw one, and x-raw-cpu the same per CPU time.
func BenchmarkRequest(b *testing.B) {
	for _, bb := range []struct {
		name      string
		callers   int
		inProcess bool
	}{{"tcp/1", 1, false}, {"tcp/64", 64, false}, {"inproc/1", 1, true}, {"inproc/64", 64, true}} {
		b.Run(bb.name, func(b *testing.B) {
			callers := bb.callers
			s := startServer(b)
			l := newBenchLink(b, s, bb.inProcess, false)
			opts := []nats.Option{nats.SkipSubjectValidation()}
			if bb.inProcess {
				opts = append(opts, nats.InProcessServer(s))
			}
			tx, rx := connect(b, s, opts...), connect(b, s, opts...)
			ctx := b.Context()
			natstest.Subscribe(b, rx, "raw.q", func(m *nats.Msg) { _ = m.Respond(m.Data) })
			go func() { _ = l.b.Handle(ctx, 1, echo) }()
			natstest.Flush(b, rx)
			data := make([]byte, 16)
			raw := func() error { _, err := tx.Request("raw.q", data, 5*time.Second); return err }
			node := func() error { _, err := l.a.Request(ctx, "b", data); return err }
			const round = 2000
			latencies(b, callers, round, raw)
			latencies(b, callers, round, node)
			var p50, rate, cpu, us []float64
			for b.Loop() {
				var r, rawWall, n, nodeWall float64
				var rawCost, nodeCost cost
				rawCost.add(func() { r, rawWall = latencies(b, callers, round, raw) })
				nodeCost.add(func() { n, nodeWall = latencies(b, callers, round, node) })
				cpu = append(cpu, float64(rawCost.cpu)/float64(nodeCost.cpu))
				p50 = append(p50, n/r)
				us = append(us, n/1000)
				rate = append(rate, rawWall/nodeWall)
			}
			b.ReportMetric(median(p50), "x-raw-p50")
			b.ReportMetric(median(rate), "x-raw")
			b.ReportMetric(median(cpu), "x-raw-cpu")
			b.ReportMetric(median(us), "p50-us")
		})
	}
}

// latencies makes n calls of f by so many callers and returns the median latency
// and the time all of them took, in nanoseconds.
func latencies(b *testing.B, callers, n int, f func() error) (p50, wall float64) {
	all := make([]float64, n)
	errs := make(chan error, callers)
	var next atomic.Int64
	began := time.Now()
	for range callers {
		go func() {
			for {
				i := int(next.Add(1)) - 1
				if i >= n {
					errs <- nil
					return
				}
				t := time.Now()
				if err := f(); err != nil {
					errs <- err
					return
				}
				all[i] = float64(time.Since(t))
			}
		}()
	}
	for range callers {
		if err := <-errs; err != nil {
			b.Fatal(err)
		}
	}
	wall = float64(time.Since(began))
	return median(all), wall
}
