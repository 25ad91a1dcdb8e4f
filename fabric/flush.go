package fabric

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"sync"
	"sync/atomic"
	"time"

	"github.com/natsfabric/natsfabric/internal/call"
	"github.com/natsfabric/natsfabric/internal/wake"
	"github.com/natsfabric/natsfabric/internal/wire"
)

// Flush waits until the server has processed every message that this node sent before. It
// also waits until the receivers of messages of mode Reliable, and of messages that were sent
// in parts, have acknowledged them. It does not wait for other receivers.
//
// Flush returns an error that joins an [Undeliverable] for each message that was found to be
// undeliverable since the last Flush. The Undeliverable wraps [ErrNoPeer] or [ErrUnreachable]
// if the server had no receiver, and [ErrInboxFull] if the receiver's inbox was full and the
// receiver has said so by then. The error lists at most 1024 messages, and counts the others.
//
// Each such message is also counted in [Stats] and, if [Config].OnUndeliverable is set, passed
// to that function. Both happen as soon as the message is found, whether a Flush waits or not:
// a caller needs only one of the two ways. OnUndeliverable must not call Flush, because Flush
// waits for OnUndeliverable.
//
// The error wraps [ErrUnknownOutcome] and [ErrDisconnected] if the connection breaks before
// Flush is done, or if it broke since the last Flush and messages of mode Fast had been sent on
// it. Messages that were on their way may then be lost, except those of mode Reliable. Only one
// Flush reports this.
//
// If ctx ends first, the error wraps the cause. If ctx has no deadline, Flush gives up when it has seen no progress for
// [DefaultRequestTimeout]. The next Flush then reports the undeliverable messages.
func (n *Node) Flush(ctx context.Context) error {
	found, err := n.courier.outcomes.processed(ctx)
	return both(err, found.Err)
}

// both is like errors.Join, but if only one error is not nil, it returns that error itself.
func both(err, other error) error {
	if err == nil || other == nil {
		return cmp.Or(err, other)
	}
	return errors.Join(err, other)
}

// processed does what Flush does, but returns two results: found has the undeliverable messages, and err is
// why others may be lost.
func (o *outcomes) processed(ctx context.Context) (found call.Result, err error) {
	if ctx.Err() != nil {
		return found, fmt.Errorf("flush: %w", context.Cause(ctx))
	}
	if o.work.Stopped() {
		return found, fmt.Errorf("flush: %w", ErrClosed)
	}
	if err := o.out.AwaitAcked(ctx); err != nil {
		return found, fmt.Errorf("flush: %w", err)
	}
	number := o.nc.Stats().Reconnects // of the connection
	w := o.flushes.Open(o.markerIDs.Add(1), string(o.cfg.pid), "")
	if err := o.out.PublishMarker(w.ID, w.Secret); err != nil {
		o.flushes.Remove(w)
		return found, fmt.Errorf("flush: %w", err)
	}
	a, err := o.flushes.Await(ctx, w, DefaultRequestTimeout)
	if err != nil {
		return found, fmt.Errorf("flush: the server has not processed everything: %w", err)
	}
	if a.Err == errBroken {
		if o.nc.IsConnected() && o.nc.Stats().Reconnects == number {
			return o.processed(ctx) // it was the bucket's connection that broke
		}
		o.out.MarkerDone(w.ID)
		return found, errBroken
	}
	if o.out.MarkerDone(w.ID) {
		err = errBroken
	}
	return a, err
}

// A clerk finds out why messages had no receiver, and reports it. It takes the messages one
// after the other, in the order of the server's 503s. A flush marker has its place in that
// order: the server answers the messages before the marker first, and then passes the marker on.
type clerk struct {
	*home
	flushes *call.Table

	count atomic.Uint64 // of undeliverable messages
	told  atomic.Uint64 // how many of these a Flush has reported
	queue *wake.Queue[entry]

	mu       sync.Mutex            // guards the fields below
	unlisted tally                 // undeliverable messages for which the queue or kept had no room
	due      map[string]dueDenials // by subject

	kept []error // what the next Flush reports; only run uses it
}

// categories are the reasons why messages are undeliverable. A message counts for the first one that
// its error wraps. ErrUnknownOutcome is first, because the error of a message that may have arrived can
// also wrap the reason why it was given up. ErrUnreachable is last: it also counts the messages whose
// reason is not known, because it is the likeliest one.
var categories = [...]error{
	ErrUnknownOutcome, ErrNoPeer, ErrNoReceiver, ErrInboxFull, ErrDisconnected, ErrTooLarge, ErrNotUnderstood, ErrPermission, ErrUnreachable,
}

// A tally counts messages by category.
type tally [len(categories)]uint64

// add counts a message that is undeliverable because of err. err is nil if the reason is not known.
func (n *tally) add(err error) {
	i := 0
	for i < len(categories)-1 && !errors.Is(err, categories[i]) {
		i++
	}
	n[i]++
}

// An entry is an undeliverable message or a flush marker that came back.
type entry struct {
	to    PID
	id    uint64
	err   error // nil: to be found out
	flush *wire.Tag
}

const (
	// maxQueue bounds the messages that wait until their reason is found. They wait while the
	// clerk reads the bucket, or while OnUndeliverable does not return. Further messages are
	// only counted, as unreachable if their reason is not known.
	maxQueue = 65_536
	// maxKept bounds the errors that one Flush joins; the others are counted in it.
	maxKept = 1024
)

// add queues e for run. It does not block.
func (k *clerk) add(e entry) {
	if e.flush != nil {
		k.queue.Add(e)
		return
	}
	k.count.Add(1)
	if !k.queue.Offer(e, maxQueue) {
		k.omit(e.err)
	}
}

// omit counts a message that the next Flush does not list.
func (k *clerk) omit(err error) {
	k.mu.Lock()
	defer k.mu.Unlock()
	k.unlisted.add(err)
}

// run finds out why the queued messages had no receiver, and reports them, until the node closes.
func (k *clerk) run() {
	k.queue.Run(k.work.Done, func(batch []entry) {
		reasons := make(map[PID]error) // one read of a PID's claim serves all messages to that PID
		for _, e := range batch {
			switch {
			case k.work.Stopped():
				return
			case e.flush != nil:
				k.report(*e.flush)
				continue
			case e.err == nil && reasons[e.to] == nil:
				reasons[e.to] = k.verdict(k.work.Ctx, e.to)
			}
			k.keep(Undeliverable{To: e.to, ID: e.id, Err: cmp.Or(e.err, reasons[e.to])})
		}
	})
}

// keep remembers u for the next Flush and tells the user of it.
func (k *clerk) keep(u Undeliverable) {
	if len(k.kept) < maxKept {
		k.kept = append(k.kept, u)
	} else {
		k.omit(u.Err)
	}
	k.log.Debug("message undeliverable", "pid", k.cfg.pid, "to", u.To, "id", u.ID, "err", u.Err)
	if f := k.cfg.onUndeliverable; f != nil {
		f(u)
	}
}

// report gives the undeliverable messages to the Flush that sent marker. If that Flush does not
// wait any more, they are kept for the next one.
func (k *clerk) report(marker wire.Tag) {
	w := k.flushes.Match(marker, string(k.cfg.pid))
	if w == nil {
		return
	}
	k.mu.Lock()
	unlisted := k.unlisted
	k.unlisted = tally{}
	k.mu.Unlock()
	messages := len(k.kept)
	for i, category := range categories {
		if n := unlisted[i]; n > 0 {
			messages += int(n)
			k.kept = append(k.kept, fmt.Errorf("%d more messages: %w", n, category))
		}
	}
	k.told.Add(uint64(messages))
	w.Result <- call.Result{Err: errors.Join(k.kept...), Messages: messages}
	k.kept = nil
}

// goneTimeout bounds one read of a PID's claim, made to tell ErrNoPeer from
// ErrUnreachable.
const goneTimeout = 2 * time.Second
