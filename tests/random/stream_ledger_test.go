package random

import (
	"context"
	"errors"
	"fmt"
	"strconv"
	"sync"
	"sync/atomic"
	"time"

	"github.com/nats-io/nats.go/jetstream"

	"github.com/natsfabric/natsfabric/consume"
	"github.com/natsfabric/natsfabric/internal/natstest"
)

const (
	inputStream      = "IN"
	outputStream     = "OUT"
	streamPartitions = 4
	streamKeys       = 8
)

// A streamLedger publishes the messages of the consumer group, and checks what becomes of them.
type streamLedger struct {
	js        jetstream.JetStream
	mayReplay atomic.Bool // an exception to "Outputs are stored exactly once" applies

	mu      sync.Mutex
	keys    map[uint64]string // of the messages whose publication was acknowledged, by sequence
	handled map[uint64]bool
	skipped map[uint64]bool // or asked to be skipped
	pass    int             // how often beginPass was called
}

func (l *streamLedger) create(r *run) {
	l.keys = map[uint64]string{}
	l.handled = map[uint64]bool{}
	l.skipped = map[uint64]bool{}
	l.js = natstest.JetStream(r.t, r.servers.connect())

	natstest.CreateStream(r.t, l.js, jetstream.StreamConfig{Name: inputStream, Subjects: []string{"in.>"}, Replicas: r.servers.replicas()})
	if r.consumerOutput {
		natstest.CreateStream(r.t, l.js, jetstream.StreamConfig{
			Name: outputStream, Subjects: []string{"out.>", "progress.>"}, AllowAtomicPublish: true, AllowRollup: true,
			Replicas: r.servers.replicas(),
		})
	}
}

// close closes the ledger's connection, if it has one.
func (l *streamLedger) close() {
	if l.js != nil {
		l.js.Conn().Close()
	}
}

// useServer replaces the ledger's connection, if it has one. Nothing may use the ledger meanwhile.
func (l *streamLedger) useServer(r *run, server int) {
	if l.js != nil {
		l.close()
		l.js = natstest.JetStream(r.t, r.cluster().Connect(server))
	}
}

// beginPass records that the group, which has no members, was reset to the first message. Each
// message must be handled again, and get one more output.
func (l *streamLedger) beginPass() {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.pass++
	clear(l.handled)
}

func (l *streamLedger) currentPass() int {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.pass
}

// outputOf returns the data of a message's output.
func outputOf(seq uint64, pass int) string { return fmt.Sprintf("message %d in pass %d", seq, pass) }

func (l *streamLedger) publishSome(a *actor) {
	for range 1 + a.below(3) {
		l.publishKey(a, a.below(streamKeys))
	}
}

func (l *streamLedger) publishKey(a *actor, key int) error {
	ctx, cancel := context.WithTimeout(context.WithoutCancel(a.ctx), time.Second)
	defer cancel()
	ack, err := l.js.Publish(ctx, fmt.Sprintf("in.%d.%d", key%streamPartitions, key), nil)
	if err != nil {
		return err
	}

	a.logf("has published message %d with key %d", ack.Sequence, key)
	l.mu.Lock()
	defer l.mu.Unlock()
	l.keys[ack.Sequence] = strconv.Itoa(key)
	return nil
}

// publishToEachPartition uses one of the keys of each partition.
func (l *streamLedger) publishToEachPartition(a *actor) error {
	for partition := range streamPartitions {
		key := partition + streamPartitions*a.below(streamKeys/streamPartitions)
		if err := l.publishKey(a, key); err != nil {
			return err
		}
	}
	return nil
}

// recentSequence returns the sequence of one of the last messages, or of the next one.
func (l *streamLedger) recentSequence(a *actor) uint64 {
	l.mu.Lock()
	defer l.mu.Unlock()
	return uint64(max(len(l.keys)+1-a.below(10), 1))
}

func (l *streamLedger) markHandled(seq uint64) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.handled[seq] = true
}

func (l *streamLedger) markSkipped(seq uint64) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.skipped[seq] = true
}

func (l *streamLedger) hasSkipped() bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	return len(l.skipped) > 0
}

// checkOrder fails if m reaches a handler before an earlier message of its key is done.
func (l *streamLedger) checkOrder(a *actor, m *consume.Message) {
	l.mu.Lock()
	defer l.mu.Unlock()
	for seq, key := range l.keys {
		if key == m.Key && seq < m.Sequence && !l.handled[seq] && !l.skipped[seq] {
			failf("wrong order: %s gets message %d of key %s before message %d is done", a.label, m.Sequence, key, seq)
		}
	}
}

// countUnhandled returns a lower bound of the group's backlog.
func (l *streamLedger) countUnhandled() (count uint64) {
	l.mu.Lock()
	defer l.mu.Unlock()
	for seq := range l.keys {
		if !l.handled[seq] && !l.skipped[seq] {
			count++
		}
	}
	return count
}

func (l *streamLedger) checkHandled() error {
	l.mu.Lock()
	defer l.mu.Unlock()
	for seq, key := range l.keys {
		if !l.handled[seq] && !l.skipped[seq] {
			return fmt.Errorf("message %d of key %s is not handled", seq, key)
		}
	}
	return nil
}

// checkOutputs checks that each message has one output in this pass, unless it was skipped, and
// that it had at most one in each earlier pass.
func (l *streamLedger) checkOutputs(ctx context.Context, r *run) error {
	if !r.consumerOutput {
		return nil
	}
	stream, err := l.js.Stream(ctx, outputStream)
	if err != nil {
		return err
	}

	outputs := map[string]int{}
	for next := uint64(1); ; {
		m, err := stream.GetMsg(ctx, next, jetstream.WithGetMsgSubject("out.>"))
		if errors.Is(err, jetstream.ErrMsgNotFound) {
			break
		}
		if err != nil {
			return err
		}
		outputs[string(m.Data)]++
		next = m.Sequence + 1
	}

	for output, count := range outputs {
		if count > 1 && !l.mayReplay.Load() {
			failf("duplicate: %s has %d outputs", output, count)
		}
	}

	l.mu.Lock()
	defer l.mu.Unlock()
	for seq := range l.keys {
		if outputs[outputOf(seq, l.pass)] == 0 && !l.skipped[seq] {
			return fmt.Errorf("message %d has no output", seq)
		}
	}
	return nil
}
