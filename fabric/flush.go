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
	found, err := n.transport.outcomes.flush(ctx)
	return joinErrors(err, found.Err)
}

// joinErrors is like errors.Join, but if only one error is not nil, it returns that error itself.
func joinErrors(err, other error) error {
	if err == nil || other == nil {
		return cmp.Or(err, other)
	}
	return errors.Join(err, other)
}

// flush does what Flush does, but returns two results: found has the undeliverable messages, and err is
// why others may be lost.
func (o *outcomeRouter) flush(ctx context.Context) (found call.Result, err error) {
	if ctx.Err() != nil {
		return found, fmt.Errorf("flush: %w", context.Cause(ctx))
	}
	if o.scope.Stopped() {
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
	if a.Err == errConnBroke {
		if o.nc.IsConnected() && o.nc.Stats().Reconnects == number {
			return o.flush(ctx) // it was the bucket's connection that broke
		}
		o.out.MarkerDone(w.ID)
		return found, errConnBroke
	}
	if o.out.MarkerDone(w.ID) {
		err = errConnBroke
	}
	return a, err
}

// A bounceReporter finds out why messages had no receiver, and reports it. It takes the messages one
// after the other, in the order of the server's 503s. A flush marker has its place in that
// order: the server answers the messages before the marker first, and then passes the marker on.
type bounceReporter struct {
	*transportEnv
	flushes *call.Table

	count    atomic.Uint64 // of undeliverable messages
	reported atomic.Uint64 // how many of these a Flush has reported
	queue    *wake.Queue[bounceItem]

	mu       sync.Mutex                 // guards the fields below
	unlisted bounceCounts               // undeliverable messages for which the queue or kept had no room
	denials  map[string]expectedDenials // by subject

	kept []error // what the next Flush reports; only run uses it
}

// bounceCategories are the reasons why messages are undeliverable. A message counts for the first one that
// its error wraps. ErrUnknownOutcome is first, because the error of a message that may have arrived can
// also wrap the reason why it was given up. ErrUnreachable is last: it also counts the messages whose
// reason is not known, because it is the likeliest one.
var bounceCategories = [...]error{
	ErrUnknownOutcome, ErrNoPeer, ErrNoReceiver, ErrInboxFull, ErrDisconnected, ErrTooLarge, ErrNotUnderstood, ErrPermission, ErrUnreachable,
}

// A bounceCounts counts messages by category.
type bounceCounts [len(bounceCategories)]uint64

// add counts a message that is undeliverable because of err. err is nil if the reason is not known.
func (n *bounceCounts) add(err error) {
	i := 0
	for i < len(bounceCategories)-1 && !errors.Is(err, bounceCategories[i]) {
		i++
	}
	n[i]++
}

// A bounceItem is an undeliverable message or a flush marker that came back.
type bounceItem struct {
	to    PID
	id    uint64
	err   error // nil: to be found out
	flush *wire.Tag
}

const (
	// maxQueuedBounces bounds the messages that wait until their reason is found. They wait while the
	// clerk reads the bucket, or while OnUndeliverable does not return. Further messages are
	// only counted, as unreachable if their reason is not known.
	maxQueuedBounces = 65_536
	// maxListedBounces bounds the errors that one Flush joins; the others are counted in it.
	maxListedBounces = 1024
)

// add queues e for run. It does not block.
func (r *bounceReporter) add(e bounceItem) {
	if e.flush != nil {
		r.queue.Add(e)
		return
	}
	r.count.Add(1)
	if !r.queue.Offer(e, maxQueuedBounces) {
		r.countUnlisted(e.err)
	}
}

// countUnlisted counts a message that the next Flush does not list.
func (r *bounceReporter) countUnlisted(err error) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.unlisted.add(err)
}

// run finds out why the queued messages had no receiver, and reports them, until the node closes.
func (r *bounceReporter) run() {
	r.queue.Run(r.scope.Done, func(batch []bounceItem) {
		reasons := make(map[PID]error) // one read of a PID's claim serves all messages to that PID
		for _, e := range batch {
			switch {
			case r.scope.Stopped():
				return
			case e.flush != nil:
				r.completeFlush(*e.flush)
				continue
			case e.err == nil && reasons[e.to] == nil:
				reasons[e.to] = r.bounceReason(r.scope.Ctx, e.to)
			}
			r.record(Undeliverable{To: e.to, ID: e.id, Err: cmp.Or(e.err, reasons[e.to])})
		}
	})
}

// record remembers u for the next Flush and tells the user of it.
func (r *bounceReporter) record(u Undeliverable) {
	if len(r.kept) < maxListedBounces {
		r.kept = append(r.kept, u)
	} else {
		r.countUnlisted(u.Err)
	}
	r.log.Debug("message undeliverable", "pid", r.cfg.pid, "to", u.To, "id", u.ID, "err", u.Err)
	if f := r.cfg.onUndeliverable; f != nil {
		f(u)
	}
}

// completeFlush gives the undeliverable messages to the Flush that sent marker. If that Flush does not
// wait any more, they are kept for the next one.
func (r *bounceReporter) completeFlush(marker wire.Tag) {
	w := r.flushes.Match(marker, string(r.cfg.pid))
	if w == nil {
		return
	}
	r.mu.Lock()
	unlisted := r.unlisted
	r.unlisted = bounceCounts{}
	r.mu.Unlock()
	messages := len(r.kept)
	for i, category := range bounceCategories {
		if n := unlisted[i]; n > 0 {
			messages += int(n)
			r.kept = append(r.kept, fmt.Errorf("%d more messages: %w", n, category))
		}
	}
	r.reported.Add(uint64(messages))
	w.Result <- call.Result{Err: errors.Join(r.kept...), Messages: messages}
	r.kept = nil
}

// claimReadTimeout bounds one read of a PID's claim, made to tell ErrNoPeer from
// ErrUnreachable.
const claimReadTimeout = 2 * time.Second
