//go:build unix

package tests

import (
	"bytes"
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"math/rand/v2"
	"os"
	"runtime"
	"slices"
	"strings"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/nats-io/nats.go"

	"github.com/natsfabric/natsfabric/fabric"
	"github.com/natsfabric/natsfabric/internal/natstest"
	"github.com/natsfabric/natsfabric/internal/natstest/nodetest"
)

const (
	largeSize   = 10_000_000
	largeMemory = 256 // MiB
)

// TestLargeLoad sends messages of 10,000,000 bytes from one process to another. Each must arrive once, in
// order and intact, and neither process may use more than 256 MiB. The nightly tests send 5000 messages,
// like a disabled test of ClusterTalk.
func TestLargeLoad(t *testing.T) {
	natstest.Gate(t)
	count := 300
	if natstest.Night() {
		count = 5000
	}
	s := natstest.Start(t)
	began := time.Now()
	receiver := startRole(t, roleConfig{Role: "large-receiver", PID: "receiver", URL: s.URL(), Count: count})
	sender := startRole(t, roleConfig{Role: "large-sender", PID: "sender", URL: s.URL(), Count: count})
	sender.awaitSuccess(roleTimeout)
	receiver.stopCleanly(roleTimeout)
	for _, a := range []*roleProcess{sender, receiver} {
		peak := a.value("peak-MiB")
		t.Logf("%s: %d MiB at most", a.cfg.PID, peak)
		if peak == 0 || peak > largeMemory {
			t.Errorf("%s took %d MiB, want at most %d", a.cfg.PID, peak, largeMemory)
		}
	}
	t.Logf("%d messages of %d bytes in %v", count, largeSize, time.Since(began))
}

// fillLargeMessage fills data with the contents of message i.
func fillLargeMessage(data []byte, i int) {
	var seed [32]byte
	binary.BigEndian.PutUint64(seed[:], uint64(i))
	_, _ = rand.NewChaCha8(seed).Read(data)
}

func sendLarge(ctx context.Context, n *fabric.Node, p roleConfig, _ <-chan struct{}) error {
	if _, err := nodetest.WaitForView(ctx, n, nodetest.HasMembers(2)); err != nil { // the receiver may still be joining
		return err
	}
	data := make([]byte, largeSize)
	for i := range p.Count {
		fillLargeMessage(data, i)
		if err := n.SendMsg(ctx, &fabric.Message{To: "receiver", Mode: fabric.Reliable, Data: data}); err != nil {
			return err
		}
	}
	defer reportPeakMemory()
	return n.Flush(ctx)
}

// reportPeakMemory reports the largest amount of memory that this process has used. The figure that the system gives
// the parent is of no use: on Linux it includes the parent's own memory before the exec.
func reportPeakMemory() {
	var usage syscall.Rusage
	_ = syscall.Getrusage(syscall.RUSAGE_SELF, &usage)
	peak := int(usage.Maxrss) >> 20 // in bytes, but on Linux
	if runtime.GOOS == "linux" {
		peak = 0
		status, _ := os.ReadFile("/proc/self/status")
		for line := range strings.Lines(string(status)) {
			if kib, ok := strings.CutPrefix(line, "VmHWM:"); ok {
				_, _ = fmt.Sscan(kib, &peak)
				peak >>= 10
			}
		}
	}
	reportValue("peak-MiB", peak)
}

func receiveLarge(ctx context.Context, n *fabric.Node, p roleConfig, stop <-chan struct{}) error {
	want := make([]byte, largeSize)
	for i := range p.Count {
		m, err := n.Receive(ctx)
		if err != nil {
			return err
		}
		if fillLargeMessage(want, i); !bytes.Equal(m.Data, want) {
			return fmt.Errorf("message %d is not what was sent: %d bytes", i, len(m.Data))
		}
	}
	reportPeakMemory()
	<-stop // until the sender knows that they have arrived
	return nil
}

const (
	largeCount  = 20 // messages per round
	largeWindow = 4  // how many plain messages may be in flight

	defaultMaxPayload = "1MB"
	raisedMaxPayload  = "16MB" // a plain message fits as a whole
)

// A largeMessageBench is a server, a receiver of large messages in another process, and two senders in this
// one: a node and a plain connection.
type largeMessageBench struct {
	b        *testing.B
	ctx      context.Context
	receiver *roleProcess
	nc       *nats.Conn
	done     *nats.Subscription // gets the receipts
	node     *fabric.Node
	data     []byte
}

func newLargeMessageBench(b *testing.B, maxPayload string) *largeMessageBench {
	// Four messages of 10 MB may exceed the default max_pending: the server then ends the connection.
	s := natstest.StartSetup(b, 1, natstest.Setup{Config: "max_pending: 256MB, max_payload: " + maxPayload})
	r := &largeMessageBench{b: b, ctx: natstest.Within(b, 10*nodetest.WaitTimeout), nc: s.Connect(), data: make([]byte, largeSize)}
	r.receiver = startRole(b, roleConfig{Role: "large-counter", PID: "receiver", URL: s.URL(), Count: largeCount, Size: largeSize})
	r.receiver.await("ready", atLeast(1))
	r.done = natstest.Must(r.nc.SubscribeSync("raw.done"))(b)
	r.node = nodetest.Join(b, s.URL(), "sender")
	fillLargeMessage(r.data, 1)
	return r
}

// timeRound calls send for each message, and returns how long it took until all receipts had arrived. There
// is either one receipt for all messages or one for each.
func (r *largeMessageBench) timeRound(receipts int, send func() error) float64 {
	await := func() {
		natstest.Must(r.done.NextMsgWithContext(r.ctx))(r.b)
		receipts--
	}
	began := time.Now()
	for left := largeCount; left > 0; left-- {
		if receipts-left >= largeWindow {
			await()
		}
		natstest.Check(r.b, send())
	}
	for receipts > 0 {
		await()
	}
	return time.Since(began).Seconds()
}

func (r *largeMessageBench) reliable() float64 {
	return r.timeRound(1, func() error {
		return r.node.SendMsg(r.ctx, &fabric.Message{To: "receiver", Mode: fabric.Reliable, Data: r.data})
	})
}

func (r *largeMessageBench) plainParts() float64 {
	return r.timeRound(1, func() error {
		for part := range slices.Chunk(r.data, 256<<10) {
			if err := r.nc.Publish("raw.large.parts", part); err != nil {
				return err
			}
		}
		return nil
	})
}

func (r *largeMessageBench) plainWhole() float64 {
	return r.timeRound(largeCount, func() error { return r.nc.Publish("raw.large.whole", r.data) })
}

// BenchmarkLargeProcesses sends 10 MB in mode Reliable, with the sender, the server and the receiver in
// separate processes, and compares that with plain nats.go. "parts" publishes pieces of 256 KiB without
// reassembly or retransmission. "whole" publishes 10 MB at a time, with four messages in flight. With
// "apart", plain nats.go has its own server and receiver, whose memory the fabric has not touched. With
// "default", only the server of plain nats.go accepts more than the default max_payload. All
// receivers read the data. x-raw is the throughput relative to nats.go, as the median of alternating
// rounds.
func BenchmarkLargeProcesses(b *testing.B) {
	for _, bb := range []struct {
		name          string
		plain         func(*largeMessageBench) float64
		apart         bool
		ourMaxPayload string
	}{
		{name: "parts", plain: (*largeMessageBench).plainParts, ourMaxPayload: raisedMaxPayload},
		{name: "whole", plain: (*largeMessageBench).plainWhole, ourMaxPayload: raisedMaxPayload},
		{name: "whole-apart", plain: (*largeMessageBench).plainWhole, apart: true, ourMaxPayload: raisedMaxPayload},
		{name: "whole-default", plain: (*largeMessageBench).plainWhole, apart: true, ourMaxPayload: defaultMaxPayload},
	} {
		b.Run(bb.name, func(b *testing.B) {
			ours := newLargeMessageBench(b, bb.ourMaxPayload)
			theirs := ours
			if bb.apart {
				theirs = newLargeMessageBench(b, raisedMaxPayload)
			}
			bb.plain(theirs)
			ours.reliable()
			var shares []float64
			var took float64
			for b.Loop() {
				r, n := bb.plain(theirs), ours.reliable()
				shares, took = append(shares, r/n), took+n
			}
			slices.Sort(shares)
			b.ReportMetric(shares[len(shares)/2], "x-raw")
			b.ReportMetric(float64(largeCount*b.N)*largeSize/1e6/took, "MB/s")
			ours.receiver.stopCleanly(roleTimeout)
			if bb.apart {
				theirs.receiver.stopCleanly(roleTimeout)
			}
		})
	}
}

// countLarge reads the data of messages. It publishes on raw.done after each message on raw.large.whole,
// after p.Count messages to the node, and after as many bytes on raw.large.parts.
func countLarge(ctx context.Context, n *fabric.Node, p roleConfig, stop <-chan struct{}) error {
	nc := must(nats.Connect(p.URL))
	defer nc.Close()
	got := 0
	sub := must(nc.Subscribe("raw.large.*", func(m *nats.Msg) {
		readAll(m.Data)
		if got += len(m.Data); m.Subject == "raw.large.whole" || got == p.Count*p.Size {
			got = 0
			_ = nc.Publish("raw.done", nil) // else the other end finds out by its deadline
		}
	}))
	if err := errors.Join(sub.SetPendingLimits(-1, -1), nc.Flush()); err != nil {
		return err
	}
	reportValue("ready", 1)
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	go func() { <-stop; cancel() }()
	for i := 1; ; i++ {
		m, err := n.Receive(ctx)
		if err != nil {
			if ctx.Err() != nil {
				return nil
			}
			return err
		}
		readAll(m.Data)
		if i%p.Count == 0 {
			if err := nc.Publish("raw.done", nil); err != nil {
				return err
			}
		}
	}
}

// readSum keeps the compiler from leaving out what readAll does.
var readSum atomic.Uint64

// readAll brings all of data into the processor's cache.
func readAll(data []byte) {
	const line = 64
	sum := uint64(0)
	for i := 0; i < len(data); i += line {
		sum += uint64(data[i])
	}
	readSum.Add(sum)
}
