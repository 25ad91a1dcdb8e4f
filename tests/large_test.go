//go:build unix

package tests

import (
	"bytes"
	"context"
	"encoding/binary"
	"fmt"
	"math/rand/v2"
	"os"
	"runtime"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/natsfabric/natsfabric/fabric"
	"github.com/natsfabric/natsfabric/internal/natstest"
)

const (
	largeSize   = 10_000_000
	largeMemory = 256 // MiB
)

// TestLargeLoad: messages of 10 000 000 bytes from one process to another, each once,
// in order and whole, in a quarter of a gigabyte of memory at either end. ClusterTalk
// had this test with 5000 messages, switched off; the night runs it so.
func TestLargeLoad(t *testing.T) {
	natstest.Slow(t)
	count := 300
	if natstest.Night() {
		count = 5000
	}
	s := natstest.Start(t)
	began := time.Now()
	receiver := enact(t, part{Role: "large-receiver", PID: "receiver", URL: s.URL(), Count: count})
	sender := enact(t, part{Role: "large-sender", PID: "sender", URL: s.URL(), Count: count})
	sender.endsWell(longestPart)
	receiver.end(longestPart)
	for _, a := range []*actor{sender, receiver} {
		peak := a.value("peak-MiB")
		t.Logf("%s: %d MiB at most", a.part.PID, peak)
		if peak == 0 || peak > largeMemory {
			t.Errorf("%s took %d MiB, want at most %d", a.part.PID, peak, largeMemory)
		}
	}
	t.Logf("%d messages of %d bytes in %v", count, largeSize, time.Since(began))
}

// content is what message i is.
func content(data []byte, i int) {
	var seed [32]byte
	binary.BigEndian.PutUint64(seed[:], uint64(i))
	_, _ = rand.NewChaCha8(seed).Read(data)
}

func sendLarge(ctx context.Context, n *fabric.Node, p part, _ <-chan struct{}) error {
	if _, err := viewOf(ctx, n, members(2)); err != nil { // the receiver may still be joining
		return err
	}
	data := make([]byte, largeSize)
	for i := range p.Count {
		content(data, i)
		if err := n.SendMsg(ctx, &fabric.Message{To: "receiver", Mode: fabric.Reliable, Data: data}); err != nil {
			return err
		}
	}
	defer sayPeak()
	return n.Flush(ctx)
}

// sayPeak reports the largest amount of memory that this process has used. The figure that the system gives
// the parent is of no use: on Linux it includes the parent's own memory before the exec.
func sayPeak() {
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
	say("peak-MiB", peak)
}

func receiveLarge(ctx context.Context, n *fabric.Node, p part, stop <-chan struct{}) error {
	want := make([]byte, largeSize)
	for i := range p.Count {
		m, err := n.Receive(ctx)
		if err != nil {
			return err
		}
		if content(want, i); !bytes.Equal(m.Data, want) {
			return fmt.Errorf("message %d is not what was sent: %d bytes", i, len(m.Data))
		}
	}
	sayPeak()
	<-stop // until the sender knows that they have arrived
	return nil
}
