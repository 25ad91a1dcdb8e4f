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
	NC              *nats.Conn
	Subjects        wire.Subjects
	PID             string        // of the node
	Nonce           string        // of the node
	NoBatch         bool          // each message is published by itself
	OfflineMessages int           // how many may wait for the connection
	OfflineBytes    int64         // how much may wait for the connection
	Timeout         time.Duration // bounds each single wait of a call whose context has no deadline
	Calls           *call.Table   // the calls that wait for answers to what is published
	Logger          *slog.Logger
	// Go runs f in a goroutine that the node waits for. It returns false if the node has closed.
	Go func(f func()) bool
	// IsNonMember reports whether a PID is no member. It may be a plain NATS client, which reads no frames. Stranger is
	// called with locks held, and must not wait. It may be nil.
	IsNonMember func(pid string) bool
	// OnFailure is told of each message that was accepted and failed later. It is called with locks held, and
	// must neither wait nor call the Publisher.
	OnFailure func(Failure)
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
	failing    atomic.Bool
	maxPayload atomic.Int64 // see MaxPayload
	ackedBytes atomic.Int64 // see Acknowledged
	start      time.Time

	peers, replies, topics, services, subjects destCache

	everyone  *Dest
	flushDest *Dest // this node, for flush markers

	mu         sync.Mutex // guards the fields below, and Dest.open, Link.open and growing parcels
	queueSpace *sync.Cond // signals that queue.bytes became smaller
	closed     bool
	busy       bool // Run publishes, or is about to: everybody else queues
	queue      backlog
	offline    offlineBuffer

	flushes flushTracker
	links   linkTable
}

// New returns a publisher that works until ctx ends. The caller calls Run in a goroutine, and Close before it
// ends ctx.
func New(ctx context.Context, cfg Config) *Publisher {
	pub := &Publisher{cfg: cfg, ctx: ctx, nc: cfg.NC, wake: make(chan struct{}, 1), start: time.Now()}
	pub.queueSpace = sync.NewCond(&pub.mu)
	pub.queue.lastActive = -time.Hour // the first message follows no other
	pub.offline.maxMessages, pub.offline.maxBytes = cfg.OfflineMessages, cfg.OfflineBytes
	pub.everyone = pub.newMulticast()
	pub.flushDest = &Dest{PID: cfg.PID, replyPrefix: cfg.Subjects.Mark(cfg.Nonce), OneWayKind: wire.KindFlush}
	pub.links.init()
	if pub.nc != nil {
		pub.maxPayload.Store(pub.nc.MaxPayload())
	}
	return pub
}

// MarkerDone notes that the marker with an id was answered, or will not be answered. It returns true if messages
// that were sent before the marker may be lost, because a connection broke.
func (pub *Publisher) MarkerDone(id uint64) (broken bool) { return pub.flushes.resolveMarker(id) }

// Unflushed reports whether messages that await nothing were sent behind the last answered marker.
func (pub *Publisher) Unflushed() bool { return pub.flushes.hasUnflushed() }

// Acknowledged returns how many bytes the receivers of all links have acknowledged.
func (pub *Publisher) Acknowledged() int64 { return pub.ackedBytes.Load() }

// Idle reports whether nothing is queued.
func (pub *Publisher) Idle() bool {
	pub.mu.Lock()
	defer pub.mu.Unlock()
	return !pub.busy
}

// Close ends all waiting for room in the queue. From now on, senders publish by themselves.
func (pub *Publisher) Close() {
	pub.mu.Lock()
	defer pub.mu.Unlock()
	pub.closed = true
	pub.queueSpace.Broadcast()
}

// Hold makes senders queue their messages, as if Run were busy, until release is called. It is for tests.
func (pub *Publisher) Hold() (release func()) {
	pub.mu.Lock()
	defer pub.mu.Unlock()
	pub.busy = true
	return func() { pub.wake <- struct{}{} }
}

// Queued returns how many messages wait for Run. It is for tests.
func (pub *Publisher) Queued() int {
	pub.mu.Lock()
	defer pub.mu.Unlock()
	return pub.queue.messages()
}

// Signal publishes data as the fabric's own signal of a kind, a legal name, to every process.
func (pub *Publisher) Signal(kind string, id uint64, data []byte) error {
	reply := wire.Tag{Kind: wire.KindSignal, ID: id}.Append([]byte(pub.everyone.returnPrefix))
	if err := pub.nc.PublishRequest(pub.cfg.Subjects.Signal(kind), string(reply), data); err != nil {
		return fmt.Errorf("signal %s: %w", kind, conn.WrapError(err))
	}
	return nil
}

// PublishError returns why a message of size bytes could not be published.
func (pub *Publisher) PublishError(err error, size int) error {
	return conn.PublishError(pub.nc, err, size, pub.MaxPayload())
}
