//go:build unix

package tests

import (
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"hash/crc32"
	"math/rand/v2"
	"slices"
	"strconv"
	"sync"
	"sync/atomic"
	"time"

	"github.com/natsfabric/natsfabric/fabric"
	"github.com/natsfabric/natsfabric/internal/base/pause"
	"github.com/natsfabric/natsfabric/internal/natstest"
	"github.com/natsfabric/natsfabric/internal/natstest/nodetest"
)

const faultSize = 128 // of a message

// syncSendTimeout is how long a synchronous send waits for its acknowledgement.
func (p roleConfig) syncSendTimeout() time.Duration {
	if p.syncSendMode() == fabric.Durable {
		return 20 * time.Second // a mail stream is without a leader for 4 to 8 s
	}
	return time.Second
}

// syncSendMode is the mode of the messages that are acknowledged individually.
func (p roleConfig) syncSendMode() fabric.Mode {
	if p.Mailbox {
		return fabric.Durable
	}
	return fabric.Acked
}

// encodeRecord fills buf with message n of a flow: both numbers, filler bytes derived from them, and a
// checksum.
func encodeRecord(buf []byte, flow, n uint64) []byte {
	binary.BigEndian.PutUint64(buf, flow)
	binary.BigEndian.PutUint64(buf[8:], n)
	for i := 16; i < len(buf)-4; i++ {
		buf[i] = byte(flow + n*uint64(i))
	}
	binary.BigEndian.PutUint32(buf[len(buf)-4:], crc32.ChecksumIEEE(buf[:len(buf)-4]))
	return buf
}

// parseRecord verifies the checksum, and returns the flow's name and the number that encodeRecord has
// encoded.
func parseRecord(data []byte) (flow string, n uint64, err error) {
	if len(data) < 20 || binary.BigEndian.Uint32(data[len(data)-4:]) != crc32.ChecksumIEEE(data[:len(data)-4]) {
		return "", 0, fmt.Errorf("%d bytes are not what was sent: %.30x", len(data), data)
	}
	return flowName(binary.BigEndian.Uint64(data)), binary.BigEndian.Uint64(data[8:]), nil
}

func flowName(flow uint64) string { return strconv.FormatUint(flow, 36) }

// A faultSender sends to the member "receiver", and records each send and its outcome in a journal.
type faultSender struct {
	n *fabric.Node
	p roleConfig

	mu sync.Mutex // guards j
	j  *journal

	sent, acked      atomic.Int64 // Reliable messages
	calls            atomic.Int64 // synchronous sends that were acknowledged
	unknown, refused atomic.Int64
}

// runFaultSender sends p.Rate Reliable messages per second until it is stopped. At the same time,
// p.SyncSenders goroutines send Acked or Durable messages as fast as they can. All Reliable messages must
// be acknowledged before it returns.
func runFaultSender(ctx context.Context, n *fabric.Node, p roleConfig, stop <-chan struct{}) error {
	j := newJournal(p.JournalPath)
	if _, err := nodetest.WaitForView(ctx, n, nodetest.HasMembers(2)); err != nil {
		return err
	}
	k := &faultSender{n: n, p: p, j: j}
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	var wg sync.WaitGroup
	spawnSender := func(f func() error) {
		wg.Go(func() {
			if err := f(); err != nil {
				cancel(err)
			}
		})
	}
	if p.Rate > 0 {
		spawnSender(func() error { return k.sendReliable(ctx, stop) })
	}
	for range p.SyncSenders {
		spawnSender(func() error { return k.sendSync(ctx, stop) })
	}
	reporterDone := make(chan struct{})
	go func() {
		defer close(reporterDone)
		repeatEvery(ctx, 20*time.Millisecond, func() bool { k.reportCounts(); return true })
	}()
	wg.Wait()
	err := context.Cause(ctx)
	cancel(nil)
	<-reporterDone
	k.reportCounts()
	return errors.Join(err, j.close())
}

func (k *faultSender) reportCounts() {
	reportValue("sent", int(k.sent.Load()))
	reportValue("acked", int(k.acked.Load()))
	reportValue("calls", int(k.calls.Load()))
	reportValue("unknown", int(k.unknown.Load()))
	reportValue("refused", int(k.refused.Load()))
}

// write appends d to the journal without buffering.
func (k *faultSender) write(d journalEntry) {
	k.mu.Lock()
	defer k.mu.Unlock()
	k.j.write(d)
}

// repeatEvery calls f at intervals of d until it returns false or ctx is canceled.
func repeatEvery(ctx context.Context, d time.Duration, f func() bool) {
	for f() && pause.For(ctx, d) == nil {
	}
}

// sendReliable sends the flow of Reliable messages at the configured rate.
func (k *faultSender) sendReliable(ctx context.Context, stop <-chan struct{}) error {
	flow := rand.Uint64()
	name := flowName(flow)
	done := make(chan struct{})
	flushed := natstest.Go(func() error { return k.recordAcks(ctx, name, done) })
	err := func() error {
		defer close(done)
		buf := make([]byte, faultSize)
		began, n := time.Now(), 0
		for tick := time.NewTicker(time.Millisecond); ; {
			select {
			case <-stop:
				return nil
			case <-ctx.Done():
				return context.Cause(ctx)
			case <-tick.C:
			}
			// Messages that were due while the window was full are left out.
			due := int(float64(k.p.Rate) * time.Since(began).Seconds())
			if due-n > k.p.Rate/20 {
				began, n, due = time.Now(), 0, k.p.Rate/20
			}
			first := uint64(k.sent.Load()) + 1
			if due <= n {
				continue
			}
			last := first + uint64(due-n) - 1
			k.write(journalEntry{"sent", name, first, last})
			for i := first; i <= last; i++ {
				if err := k.n.SendMsg(ctx, &fabric.Message{To: "receiver", Mode: fabric.Reliable, Data: encodeRecord(buf, flow, i)}); err != nil {
					return fmt.Errorf("reliable message %d: %w", i, err)
				}
				k.sent.Add(1)
			}
			n = due
		}
	}()
	return errors.Join(err, <-flushed)
}

// recordAcks flushes periodically, and records which messages were acknowledged. Once done is closed, it
// returns after the next successful flush.
func (k *faultSender) recordAcks(ctx context.Context, flow string, done <-chan struct{}) (err error) {
	repeatEvery(ctx, 50*time.Millisecond, func() bool {
		last := false
		select {
		case <-done:
			last = true
		default:
		}
		upTo := k.sent.Load()
		err = k.n.Flush(ctx)
		if _, lost := errors.AsType[fabric.Undeliverable](err); lost {
			return false
		}
		if err != nil { // the connection broke
			return true
		}
		if before := k.acked.Swap(upTo); upTo > before {
			k.write(journalEntry{"acked", flow, uint64(before) + 1, uint64(upTo)})
		}
		return !last
	})
	return err
}

// sendSync sends one flow of messages, and waits for the outcome of each before it sends the next.
func (k *faultSender) sendSync(ctx context.Context, stop <-chan struct{}) error {
	flow := rand.Uint64()
	name := flowName(flow)
	buf := make([]byte, faultSize)
	var intent uint64
	for n := uint64(1); ; n++ {
		select {
		case <-stop:
			return nil
		case <-ctx.Done():
			return context.Cause(ctx)
		default:
		}
		if n > intent {
			intent = n + 99
			k.write(journalEntry{"sent", name, n, intent})
		}
		limit, cancel := context.WithTimeout(ctx, k.p.syncSendTimeout())
		err := k.n.SendMsg(limit, &fabric.Message{To: "receiver", Mode: k.p.syncSendMode(), Data: encodeRecord(buf, flow, n)})
		kind, counter := "acked", &k.calls
		switch {
		case errors.Is(err, fabric.ErrUnknownOutcome):
			kind, counter = "unknown", &k.unknown
		case errors.Is(err, fabric.ErrDisconnected), errors.Is(err, fabric.ErrUnreachable),
			errors.Is(err, fabric.ErrInboxFull), errors.Is(err, fabric.ErrMailboxFull), errors.Is(err, fabric.ErrNoMail):
			kind, counter = "refused", &k.refused
			<-time.After(100 * time.Millisecond) // or thousands are refused until it is back
		case err != nil:
			cancel()
			return fmt.Errorf("acked message %d: %w", n, err)
		}
		cancel()
		counter.Add(1)
		k.mu.Lock()
		k.j.buffer(kind, name, n)
		k.mu.Unlock()
	}
}

// runFaultReceiver records the messages that it receives in a journal. When it is stopped, it first
// receives everything that is pending, including durable messages.
func runFaultReceiver(ctx context.Context, n *fabric.Node, p roleConfig, stop <-chan struct{}) error {
	j := newJournal(p.JournalPath)
	left := natstest.Go(func() error {
		<-stop
		repeatEvery(ctx, 50*time.Millisecond, func() bool { // while mail waits, or nobody knows
			counts, err := n.Mail(ctx)
			return err != nil || slices.ContainsFunc(counts, func(c fabric.MailCount) bool { return c.PID == n.PID() && c.Waiting > 0 })
		})
		return n.Drain(ctx)
	})
	for {
		m, err := n.Receive(ctx)
		if errors.Is(err, fabric.ErrClosed) {
			break
		}
		if err != nil {
			return err
		}
		flow, i, err := parseRecord(m.Data)
		if err != nil {
			return err
		}
		if m.Attempt() > 1 {
			j.buffer("again", flow, i)
		} else {
			j.buffer("got", flow, i)
		}
		if err := m.Done(ctx, nil); err != nil && !errors.Is(err, fabric.ErrDisconnected) {
			return err
		}
	}
	return errors.Join(<-left, j.close())
}
