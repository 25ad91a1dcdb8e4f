//go:build unix

package fabric

import (
	"context"
	"fmt"
	"log/slog"
	"strconv"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"github.com/natsfabric/natsfabric/internal/nats/conn"
	"github.com/natsfabric/natsfabric/internal/natstest"
)

// A mailBench is a node that sends durable messages and one with a mailbox, and on the
// same connections a stream and a consumer of the same settings.
type mailBench struct {
	a, b *Node
	js   jetstream.JetStream
	done chan struct{}
	left int // raw messages that are still to come
	next int // number of the next raw message

	testPeers
	chosen atomic.Uint64 // the last id that a caller chose; 0: the node chooses
}

const mailWindow = 256

// newMailBench sets how many messages may be on their way to be stored, and how many to be acknowledged.
func newMailBench(b *testing.B, window int) *mailBench {
	s := natstest.StartProcesses(b, 1)
	tx, rx := s.Connect(nats.SkipSubjectValidation()), s.Connect(nats.SkipSubjectValidation())
	l := &mailBench{done: make(chan struct{}, 1), fakeView: viewWith()}
	start := func(nc *nats.Conn, pid PID, box bool) *Node {
		return startNode(b, nc, pid, nil, func(c *transportConfig) {
			c.mailbox = Mailbox{On: box, InFlight: window}
			c.lease = DefaultLease
			c.peers = l
			c.mail = newMailStore(Config{Cluster: "c1", Env: "test", Mailbox: Mailbox{Quota: 1e6}, Logger: slog.New(slog.DiscardHandler)}, conn.New(nc, c.subjects), c.subjects, nil)
		})
	}
	l.a, l.b = start(tx, "a", false), start(rx, "b", true)
	natstest.Check(b, l.b.transport.mailbox.Begin(b.Context()))
	go func() {
		_ = l.b.Handle(b.Context(), 1, func(context.Context, *Message) ([]byte, error) {
			if l.left--; l.left == 0 {
				l.done <- struct{}{}
			}
			return nil, nil
		})
	}()
	l.rawConsumer(b, rx, window)
	l.js = natstest.Must(jetstream.New(tx, jetstream.WithPublishAsyncMaxPending(window)))(b)
	return l
}

func (l *mailBench) rawConsumer(b *testing.B, rx *nats.Conn, window int) {
	js := natstest.JetStream(b, rx)
	st := natstest.Stream(b, js, "fab_c1_test_mail")
	cfg := st.CachedInfo().Config
	cfg.Name, cfg.Subjects = "raw", []string{"raw.c1.test.d.*.*"}
	natstest.CreateStream(b, js, cfg)
	cons := natstest.Must(js.Consumer(b.Context(), "fab_c1_test_mail", "mb-b"))(b)
	box := cons.CachedInfo().Config
	box.FilterSubject = "raw.c1.test.d.b.*"
	cons = natstest.Must(js.CreateConsumer(b.Context(), "raw", box))(b)
	cc, err := cons.Consume(func(m jetstream.Msg) {
		if err := m.Ack(); err != nil {
			b.Error(err)
		}
		if l.left--; l.left == 0 {
			l.done <- struct{}{}
		}
	}, jetstream.PullMaxMessages(window))
	natstest.Check(b, err)
	b.Cleanup(cc.Stop)
}

// raw stores n messages by PublishAsync, and returns when all were consumed.
func (l *mailBench) raw(b *testing.B, n int, data []byte) {
	l.left = n
	for range n {
		l.next++
		if _, err := l.js.PublishAsync("raw.c1.test.d.b.a", data,
			jetstream.WithMsgID("a.NNNNNNNN."+strconv.Itoa(l.next)), jetstream.WithStallWait(time.Minute)); err != nil {
			b.Fatal(err)
		}
	}
	<-l.js.PublishAsyncComplete()
	<-l.done
}

// durable does the same by SendMsg.
func (l *mailBench) durable(b *testing.B, callers, n int, data []byte) {
	l.left = n
	var wg sync.WaitGroup
	for range callers {
		wg.Go(func() {
			for range n / callers {
				m := &Message{To: "b", Mode: Durable, Data: data}
				if l.chosen.Load() > 0 {
					m.ID = l.chosen.Add(1)
				}
				if err := l.a.SendMsg(b.Context(), m); err != nil {
					b.Error(err)
					return
				}
			}
		})
	}
	wg.Wait()
	<-l.done
}

// BenchmarkDurable compares SendMsg of Mode Durable by 256 callers or more, and Handle, with
// PublishAsync of as many outstanding messages, and Consume: the same settings of the
// streams and the consumers, ids and acknowledgements. x-raw-cpu leaves out the server, which has a process of its own.
func BenchmarkDurable(b *testing.B) {
	for _, of := range []struct{ size, callers int }{{16, 256}, {128, 256}, {1024, 256}, {128, 1024}, {128, 4096}} {
		b.Run(fmt.Sprintf("%dB/%d", of.size, of.callers), func(b *testing.B) {
			l := newMailBench(b, of.callers)
			data, round := make([]byte, of.size), max(40*of.callers, 160*mailWindow)
			l.raw(b, round, data)
			l.durable(b, of.callers, round, data)
			var toRaw ratios
			var total time.Duration
			for b.Loop() {
				raw := measure(func() { l.raw(b, round, data) })
				node := measure(func() { l.durable(b, of.callers, round, data) })
				toRaw.add(raw, node)
				total += node.wall
			}
			toRaw.report(b, "x-raw")
			b.ReportMetric(float64(round*b.N)/total.Seconds(), "msg/s")
			if s := l.b.Stats(); s.Invalid != 0 || s.Parked != 0 || s.Repeated != 0 {
				b.Errorf("%+v", s)
			}
		})
	}
}

// BenchmarkDurableCallers compares few callers and many with as many goroutines that call Publish of nats.go. x-raw is
// the median of rounds that alternate. Messages whose ids the caller chose share no records.
func BenchmarkDurableCallers(b *testing.B) {
	l := newMailBench(b, mailWindow)
	data := make([]byte, 128)
	for _, ids := range []string{"node", "chosen"} {
		if ids == "chosen" {
			l.chosen.Store(1)
		}
		for _, callers := range []int{1, 2, 16, 256} {
			b.Run(fmt.Sprint(ids, "/", callers), func(b *testing.B) {
				n := max(256, 32*callers)
				var toRaw ratios
				for b.Loop() {
					raw := measure(func() { l.rawCallers(b, callers, n, data) })
					node := measure(func() { l.durable(b, callers, n, data) })
					toRaw.add(raw, node)
				}
				toRaw.report(b, "x-raw")
			})
		}
	}
}

// rawCallers is raw for callers that each wait for their acknowledgement.
func (l *mailBench) rawCallers(b *testing.B, callers, n int, data []byte) {
	l.left = n
	var wg sync.WaitGroup
	for range callers {
		first := l.next
		l.next += n / callers
		wg.Go(func() {
			for i := range n / callers {
				id := jetstream.WithMsgID("a.NNNNNNNN." + strconv.Itoa(first+1+i))
				if _, err := l.js.Publish(b.Context(), "raw.c1.test.d.b.a", data, id); err != nil {
					b.Error(err)
				}
			}
		})
	}
	wg.Wait()
	<-l.done
}
