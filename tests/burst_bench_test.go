//go:build unix

package tests

import (
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"runtime"
	"slices"
	"syscall"
	"testing"
	"time"

	"github.com/nats-io/nats.go"

	"github.com/natsfabric/natsfabric/fabric"
	"github.com/natsfabric/natsfabric/internal/natstest"
	"github.com/natsfabric/natsfabric/internal/natstest/nodetest"
)

// A burst is a series of small messages from one connection to another. Each carries its number, which the
// receiver checks.
type burst struct {
	ctx    context.Context
	count  int
	nc     *nats.Conn // of the plain sender
	rc     *nats.Conn // of the plain receiver
	raw    chan int   // how many messages the plain receiver got
	tx, rx *fabric.Node
}

const burstSize = 32

func newBurst(b *testing.B, s *natstest.Cluster, count int) *burst {
	u := &burst{ctx: natstest.Within(b, 20*time.Minute), count: count, raw: make(chan int)}
	u.nc, u.rc = s.Connect(), s.Connect()
	got := 0
	sub, err := u.rc.Subscribe("raw.burst", func(m *nats.Msg) {
		if binary.LittleEndian.Uint64(m.Data) == uint64(got) {
			got++
		}
		if len(m.Data) > burstSize {
			u.raw <- got
			got = 0
		}
	})
	natstest.Check(b, err)
	natstest.Check(b, errors.Join(sub.SetPendingLimits(-1, -1), u.rc.Flush()))
	u.tx, u.rx = nodetest.Join(b, s.URL(), "tx"), nodetest.Join(b, s.URL(), "rx")
	return u
}

// sendPlain sends the burst with nats.go alone.
func (u *burst) sendPlain(b *testing.B) (lost int) {
	data := make([]byte, burstSize+1)
	for i := range u.count {
		binary.LittleEndian.PutUint64(data, uint64(i))
		end := burstSize
		if i == u.count-1 {
			end++
		}
		natstest.Check(b, u.nc.Publish("raw.burst", data[:end]))
	}
	return u.count - <-u.raw
}

// send sends the burst in the given mode, followed by a message of the type "end".
func (u *burst) send(mode fabric.Mode) error {
	data := make([]byte, burstSize)
	for i := range u.count {
		binary.LittleEndian.PutUint64(data, uint64(i))
		if err := u.tx.SendMsg(u.ctx, &fabric.Message{To: "rx", Mode: mode, Data: data}); err != nil {
			return err
		}
	}
	if mode == fabric.Reliable {
		return u.tx.SendMsg(u.ctx, &fabric.Message{To: "rx", Mode: mode, Type: "end", Data: data})
	}
	for {
		err := u.tx.SendMsg(u.ctx, &fabric.Message{To: "rx", Mode: fabric.Acked, Type: "end", Data: data})
		if !errors.Is(err, fabric.ErrInboxFull) {
			return err
		}
	}
}

// receiveInlined receives a burst with a loop in which the compiler can put Receive's message on the stack.
func (u *burst) receiveInlined(b *testing.B) (got int) {
	for {
		m := natstest.Must(u.rx.Receive(u.ctx))(b)
		if m.Type != "" {
			return got
		}
		if binary.LittleEndian.Uint64(m.Data) >= uint64(got) {
			got++
		}
	}
}

// receiveIndirect receives a burst through a function value, which is never inlined.
func (u *burst) receiveIndirect(b *testing.B) (got int) {
	receive := u.rx.Receive
	for {
		m := natstest.Must(receive(u.ctx))(b)
		if m.Type != "" {
			return got
		}
		if binary.LittleEndian.Uint64(m.Data) >= uint64(got) {
			got++
		}
	}
}

// sendWithFabric sends the burst with the fabric.
func (u *burst) sendWithFabric(b *testing.B, mode fabric.Mode, receive func(*testing.B) int) (lost int) {
	sent := make(chan error, 1) // capacity 1: read when all is received
	go func() { sent <- u.send(mode) }()
	got := receive(b)
	natstest.Check(b, <-sent)
	return u.count - got
}

// BenchmarkBurst sends long bursts of 32-byte messages to a receiver that reads each one. The server is a
// separate process, and the live heap holds only what the burst needs. x-raw is the throughput relative to
// nats.go, and x-raw-cpu the messages for the same CPU time of sender and receiver. Both are medians of
// alternating rounds. lost counts the messages of all rounds that did not arrive.
func BenchmarkBurst(b *testing.B) {
	for _, mode := range []fabric.Mode{fabric.Fast, fabric.Reliable} {
		for _, count := range []int{500_000, 3_000_000} {
			for _, way := range []string{"inlined", "called"} {
				b.Run(fmt.Sprintf("%v/%d/%s", mode, count, way), func(b *testing.B) {
					u := newBurst(b, natstest.StartProcesses(b, 1), count)
					receive := u.receiveInlined
					if way == "called" {
						receive = u.receiveIndirect
					}
					lost := 0
					u.sendPlain(b)
					u.sendWithFabric(b, mode, receive)
					var wall, cpu []float64
					for b.Loop() {
						rawWall, rawCPU := timeCall(func() { u.sendPlain(b) })
						nodeWall, nodeCPU := timeCall(func() { lost += u.sendWithFabric(b, mode, receive) })
						wall, cpu = append(wall, rawWall/nodeWall), append(cpu, rawCPU/nodeCPU)
					}
					slices.Sort(wall)
					slices.Sort(cpu)
					b.ReportMetric(wall[len(wall)/2], "x-raw")
					b.ReportMetric(cpu[len(cpu)/2], "x-raw-cpu")
					b.ReportMetric(float64(lost), "lost")
				})
			}
		}
	}
}

// timeCall returns for how long f ran, and the CPU time of this process meanwhile, in seconds. f begins
// without garbage.
func timeCall(f func()) (wall, cpu float64) {
	runtime.GC()
	used := func() float64 {
		var r syscall.Rusage
		_ = syscall.Getrusage(syscall.RUSAGE_SELF, &r)
		return time.Duration(r.Utime.Nano() + r.Stime.Nano()).Seconds()
	}
	began, before := time.Now(), used()
	f()
	return time.Since(began).Seconds(), used() - before
}
