package publish

import (
	"context"
	"fmt"
	"log/slog"
	"sync"
	"sync/atomic"
	"time"

	"github.com/nats-io/nats.go"

	"github.com/natsfabric/natsfabric/internal/call"
	"github.com/natsfabric/natsfabric/internal/conn"
	"github.com/natsfabric/natsfabric/internal/wire"
)

// A Config says for whom a Publisher publishes.
type Config struct {
	NC       *nats.Conn
	Subjects wire.Subjects
	PID      string        // of the node
	Nonce    string        // of the node
	NoBatch  bool          // each message is published by itself
	Messages int           // how many may wait for the connection
	Bytes    int64         // how much may wait for the connection
	Limit    time.Duration // bounds each single wait of a call whose context has no deadline
	Calls    *call.Table   // the calls that wait for answers to what is published
	Logger   *slog.Logger
	// Go runs f in a goroutine that the node waits for. It returns false if the node has closed.
	Go func(f func()) bool
	// Stranger reports whether a PID is no member. It may be a plain NATS client, which reads no frames. Stranger is
	// called with locks held, and must not wait. It may be nil.
	Stranger func(pid string) bool
	// Failed is told of each message that was accepted and failed later. It is called with locks held, and
	// must neither wait nor call the Publisher.
	Failed func(Failure)
}

// A Publisher publishes what a node sends, in order. While it is busy, small messages to one receiver gather
// in a frame. There is no timer: a message that comes when nothing is under way is published at once, by its
// sender, without a frame.
type Publisher struct {
	cfg  Config
	ctx  context.Context // ends when the node closes
	nc   *nats.Conn
	wake chan struct{} // capacity 1: a token means that busy was set
	// failing is set while publishing fails. Senders then publish by themselves, to get the error at once.
	failing atomic.Bool
	payload atomic.Int64 // see MaxPayload
	acked   atomic.Int64 // see Acknowledged
	start   time.Time

	peers, answers, topics, services, subjects book

	everyone *Dest
	marks    *Dest // this node, for flush markers

	mu     sync.Mutex // guards the fields below, and Dest.open, Link.open and growing parcels
	room   *sync.Cond // signals that queue.bytes became smaller
	closed bool
	busy   bool // Run publishes, or is about to: everybody else queues
	queue  backlog
	shelf  shelf

	unflushed unflushed
	links     outLinks
}

// New returns a publisher that works until ctx ends. The caller calls Run in a goroutine, and Close before it
// ends ctx.
func New(ctx context.Context, cfg Config) *Publisher {
	b := &Publisher{cfg: cfg, ctx: ctx, nc: cfg.NC, wake: make(chan struct{}, 1), start: time.Now()}
	b.room = sync.NewCond(&b.mu)
	b.queue.last = -time.Hour // the first message follows no other
	b.shelf.maxMessages, b.shelf.maxBytes = cfg.Messages, cfg.Bytes
	b.everyone = b.newMany()
	b.marks = &Dest{PID: cfg.PID, reply: cfg.Subjects.Mark(cfg.Nonce), Plain: wire.KindFlush}
	b.links.init()
	if b.nc != nil {
		b.payload.Store(b.nc.MaxPayload())
	}
	return b
}

// Marked notes that the marker with an id was answered, or will not be answered. It returns true if messages
// that were sent before the marker may be lost, because a connection broke.
func (b *Publisher) Marked(id uint64) (broken bool) { return b.unflushed.answered(id) }

// Unflushed reports whether messages that await nothing were sent behind the last answered marker.
func (b *Publisher) Unflushed() bool { return b.unflushed.open() }

// Acknowledged returns how many bytes the receivers of all links have acknowledged.
func (b *Publisher) Acknowledged() int64 { return b.acked.Load() }

// Idle reports whether nothing is queued.
func (b *Publisher) Idle() bool {
	b.mu.Lock()
	defer b.mu.Unlock()
	return !b.busy
}

// Close ends all waiting for room in the queue. From now on, senders publish by themselves.
func (b *Publisher) Close() {
	b.mu.Lock()
	defer b.mu.Unlock()
	b.closed = true
	b.room.Broadcast()
}

// Hold makes senders queue their messages, as if Run were busy, until release is called. It is for tests.
func (b *Publisher) Hold() (release func()) {
	b.mu.Lock()
	defer b.mu.Unlock()
	b.busy = true
	return func() { b.wake <- struct{}{} }
}

// Queued returns how many messages wait for Run. It is for tests.
func (b *Publisher) Queued() int {
	b.mu.Lock()
	defer b.mu.Unlock()
	return b.queue.messages()
}

// Signal publishes data as the fabric's own signal of a kind, a legal name, to every process.
func (b *Publisher) Signal(kind string, id uint64, data []byte) error {
	reply := wire.Tag{Kind: wire.KindSignal, ID: id}.Append([]byte(b.everyone.back))
	if err := b.nc.PublishRequest(b.cfg.Subjects.Signal(kind), string(reply), data); err != nil {
		return fmt.Errorf("signal %s: %w", kind, conn.Explain(err))
	}
	return nil
}

// Explain returns why a message of size bytes could not be published.
func (b *Publisher) Explain(err error, size int) error {
	return conn.Unpublished(b.nc, err, size, b.MaxPayload())
}
