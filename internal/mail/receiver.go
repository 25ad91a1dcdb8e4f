package mail

import (
	"context"
	"maps"
	"math"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/nats-io/nats.go/jetstream"

	"github.com/natsfabric/natsfabric/internal/errdefs"
	"github.com/natsfabric/natsfabric/internal/kv"
	"github.com/natsfabric/natsfabric/internal/pause"
	"github.com/natsfabric/natsfabric/internal/wake"
)

// Options say how a Receiver hands out messages.
type Options struct {
	Box      Box
	Attempts int           // how often a message is handed out before it becomes a dead letter
	Backoff  time.Duration // after the first attempt
	// Bucket has the record SparedKey, see spared.go. Nil: all deliveries count as attempts.
	Bucket       *kv.Bucket
	UncountedKey string
	// Deliver hands out 1 to AtOnce messages. It waits while there is no room, until the node closes.
	Deliver func([]Delivery)
}

// A Receiver fetches a node's durable messages, hands them out, and acknowledges them when the program
// is done.
//
//	            +--------- delivered again ----------+
//	            v                                    |
//	deliver -> held --Done(nil)--> finished          |
//	            |                                    |
//	            +-----Done(err), not the last--> failed
//	            |
//	            +-----Done(err), the last------> parked --stored--> finished
//	deliver, invalid or failed too often ------> parked
//
// While a message is held or parked, the receiver tells the server so, three times within the server's
// AckWait. So the server delivers nothing a second time as long as this process lives.
//
// The server counts the deliveries. It cannot tell messages that waited in an inbox from messages that were
// tried. So a new process fetches one message at a time until all messages that the process before had are
// finished, parked or have failed. If one of these messages crashes its receivers, the others do not lose
// attempts.
type Receiver struct {
	Env
	Options
	ctx    context.Context // ends with the node
	sender *Sender
	cons   jetstream.Consumer // for the next pull; only run uses it
	tick   *time.Ticker       // three times within the server's AckWait

	fetching    context.Context    // ends when nothing more is to be handed out; set before stop
	stop        context.CancelFunc // ends the fetching; nil before it begins
	stopped     chan struct{}      // closed when nothing is fetched any more
	fetched     *wake.Queue[Delivery]
	deadLetters *wake.Queue[*deadLetter]
	retrying    wake.Signal            // a message was added to retries
	lastOrigin  atomic.Pointer[origin] // of the last message

	parked, duplicates, invalid atomic.Uint64
	uncountedMu                 sync.Mutex // held while the record of spared attempts is read and written
	bufferPool                  sync.Pool  // of settled batches, to be used again

	mu             sync.Mutex         // guards the fields below
	ackWait        time.Duration      // the server's, which the creator of the mailbox chose
	maxInFlight    int                // how many messages may be handed out and not be done
	ackFloor       uint64             // when the mailbox was opened, all its messages up to this place were done
	records        map[uint64]*record // delivered and not settled, by their place in the stream
	busy           int                // how many of them are busy
	batches        int                // how many of them are batches
	batched        int                // messages of batches that were handed out and are not finished
	retries        []*Received        // messages of batches that failed
	prefetched     prefetchCounts
	changed        chan struct{} // closed when one of the fields above has changed; nil: nobody waits for that
	seen           recentIDs
	deadLetterSeqs map[string]uint64 // by id, the places of messages in seen that became dead letters
	closed         bool
	skipStoreUntil time.Time // until then, storeAttempt stores nothing
	warned         map[string]time.Time
}

func (o *Options) retryPolicy() retryPolicy {
	return retryPolicy{maxAttempts: o.Attempts, backoff: o.Backoff}
}

// NewReceiver returns a receiver for the node of s. It does no I/O.
func NewReceiver(s *Sender, o Options) *Receiver {
	return &Receiver{
		Env: s.Env, Options: o, ctx: s.ctx, sender: s, stopped: make(chan struct{}),
		fetched: wake.NewQueue[Delivery](), deadLetters: wake.NewQueue[*deadLetter](), retrying: wake.NewSignal(),
		records: make(map[uint64]*record), deadLetterSeqs: make(map[string]uint64), warned: make(map[string]time.Time),
	}
}

// Begin opens the mailbox and starts to receive. The node must hold its PID.
func (r *Receiver) Begin(ctx context.Context) error {
	if err := r.sender.open(ctx); err != nil {
		return err
	}
	if err := r.open(ctx); err != nil {
		return r.WrapError(err)
	}
	fetching, stop := context.WithCancel(r.ctx)
	r.fetching, r.stop = fetching, stop
	for _, f := range []func(){
		func() { r.run(fetching) }, r.extendAckDeadlines, r.retryLoop,
		func() { r.fetched.Run(r.ctx.Done(), r.deliverPrefetched) },
		func() { r.deadLetters.Run(r.ctx.Done(), r.storeDeadLetters) },
	} {
		if !r.Go(f) {
			stop()
			return errdefs.ErrClosed
		}
	}
	return nil
}

// open makes the mailbox, or finds it, and learns its AckWait.
func (r *Receiver) open(ctx context.Context) error {
	cons, err := r.Store.Mailbox(ctx, r.Box, r.Create)
	if err != nil {
		return err
	}
	r.cons = cons
	r.mu.Lock()
	defer r.mu.Unlock()
	r.ackWait = max(cons.CachedInfo().Config.AckWait, minAckWait)
	r.ackFloor = cons.CachedInfo().AckFloor.Stream
	if r.maxInFlight = cons.CachedInfo().Config.MaxAckPending; r.maxInFlight <= 0 {
		r.maxInFlight = math.MaxInt
	}
	if r.tick == nil {
		r.tick = time.NewTicker(r.ackWait / 3)
	}
	r.tick.Reset(r.ackWait / 3)
	return nil
}

// Stop ends the fetching. It returns when everything that was fetched is handed out, or waits for room.
func (r *Receiver) Stop(ctx context.Context) error {
	if r.stop == nil {
		return nil
	}
	r.stop()
	select {
	case <-r.stopped:
		return nil
	case <-ctx.Done():
		return context.Cause(ctx)
	}
}

// InFlight returns how many messages were fetched, are not settled, and will not be delivered again.
func (r *Receiver) InFlight() (n int) {
	r.mu.Lock()
	defer r.mu.Unlock()
	for _, rec := range r.records {
		if rec.batch != nil {
			n += rec.batch.inFlight()
		} else if !rec.awaitsRedelivery() {
			n++
		}
	}
	return n
}

// Counts returns how many messages became dead letters, were delivered a second time and dropped, and
// were invalid.
func (r *Receiver) Counts() (parked, repeated, invalid uint64) {
	return r.parked.Load(), r.duplicates.Load(), r.invalid.Load()
}

// run receives until ctx ends. When the node closes, it gives back what is held.
func (r *Receiver) run(ctx context.Context) {
	defer r.stop()
	r.fetch(ctx)
	r.flush()
	close(r.stopped)
	<-r.ctx.Done()
	r.close()
	if !r.Box.Ends {
		return
	}
	ctx, cancel := context.WithTimeout(context.WithoutCancel(r.ctx), time.Second)
	defer cancel()
	if err := r.Store.DeleteConsumer(ctx, r.Box); err != nil { // the server removes it after Box.Idle
		r.Logger.Debug("mailbox not removed yet", "pid", r.PID, "err", err)
	}
}

// fetch receives until ctx ends. When the mailbox was lost, it opens the mailbox again.
func (r *Receiver) fetch(ctx context.Context) {
	t := takeover{r: r, lastDelivered: r.cons.CachedInfo().Delivered.Stream}
	defer t.releaseFresh()
	var err error
	for try := 0; ctx.Err() == nil; {
		if err == nil {
			var served bool
			if served, err = r.pull(ctx, &t); served {
				try = 0
			}
		}
		if ctx.Err() != nil {
			return
		}
		r.warn("mailbox not reached", err)
		if pause.For(ctx, min(100*time.Millisecond<<min(try, 6), 5*time.Second)) != nil {
			return
		}
		try++
		err = r.sender.reopen(ctx, func(ctx context.Context) error {
			if err := r.sender.open(ctx); err != nil {
				return err
			}
			return r.open(ctx)
		})
	}
}

// pull receives until ctx ends or the mailbox is lost. It returns true if it has got beyond the takeover.
func (r *Receiver) pull(ctx context.Context, t *takeover) (served bool, err error) {
	p, err := r.newPuller()
	if err != nil {
		return false, err
	}
	defer p.close()
	if !t.done {
		if err := t.run(ctx, p); err != nil {
			return false, err
		}
	}
	return true, p.serve(ctx)
}

// await is awaitWithin for as long as the receiver fetches.
func (r *Receiver) await(ok func() bool) bool { return r.awaitWithin(r.fetching, ok) }

// awaitWithin calls ok, with r.mu held, until ok returns true. It returns false if ctx has ended. The caller holds r.mu,
// and awaitWithin releases it while it waits.
func (r *Receiver) awaitWithin(ctx context.Context, ok func() bool) bool {
	for ctx.Err() == nil && !ok() {
		if r.changed == nil {
			r.changed = make(chan struct{})
		}
		changed := r.changed
		r.mu.Unlock()
		select {
		case <-changed:
		case <-ctx.Done():
		}
		r.mu.Lock()
	}
	return ctx.Err() == nil
}

// wake has awaitWithin look again. The caller holds r.mu.
func (r *Receiver) wake() {
	if r.changed != nil {
		close(r.changed)
		r.changed = nil
	}
}

// Denied handles a subject to which the server's permissions forbid to publish. It returns true if the
// receiver needs that subject. Then it logs the problem, because no call waits for an answer and could fail.
func (r *Receiver) Denied(subject string) bool {
	if _, to, dead := r.Subjects.ParseDead(subject); (!dead || to != r.PID) && !r.Store.Uses(subject, r.Box) {
		return false
	}
	r.warn("mailbox lacks a permission", &kv.PermissionError{Op: "publish", Subject: subject})
	return true
}

// warn logs why no mail arrives, with each text of what at most once a minute.
func (r *Receiver) warn(what string, err error) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if last, ok := r.warned[what]; !ok || time.Since(last) >= time.Minute {
		r.warned[what] = time.Now()
		r.Logger.Warn(what, "pid", r.PID, "err", err)
	}
}

// redeliveryDelay is the delay after which the server delivers again what a process gives back as it ends. The
// server then delivers it in the order in which it was given back. Without the delay, a server that still
// has an old request to fetch would put the first message last.
const redeliveryDelay = 50 * time.Millisecond

// close gives back what is held, so that the next process need not wait for it.
func (r *Receiver) close() {
	r.storeUnsettled()
	if r.recordCount() > 1 && r.sender.nc.IsConnected() { // the server drops the old requests to fetch when it is asked for the mailbox
		ctx, cancel := context.WithTimeout(context.WithoutCancel(r.ctx), 4*redeliveryDelay)
		defer cancel()
		_, _ = r.cons.Info(ctx) // without an answer, only the order is at stake
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	r.closed = true
	for _, seq := range slices.Sorted(maps.Keys(r.records)) { // each delay counts from its own message
		if rec := r.records[seq]; !rec.awaitsRedelivery() {
			r.ack(rec.ackSubject, nakAfter(redeliveryDelay))
		}
	}
}
