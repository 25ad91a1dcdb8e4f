package fabric

import (
	"context"
	"errors"
	"fmt"
	"sync/atomic"
	"time"

	"github.com/natsfabric/natsfabric/internal/call"
	"github.com/natsfabric/natsfabric/internal/conn"
)

// Drain leaves as [Node.Leave] does, but without losing anything, as far as ctx allows. It takes these steps:
//   - It refuses new sends with [ErrDraining]. A Gather that is under way ends.
//   - It waits until the calls of SendMsg and Request that were under way have returned, and the streams of
//     this node are closed.
//   - It waits until everything sent has left the node, and until messages of mode Reliable or in parts have
//     been acknowledged. If the connection is broken, Drain waits until it is back.
//   - It takes no more messages in.
//   - It waits until the messages that came were received and handled, and the streams to this node are
//     closed. A message of mode Durable is handled when [Message.Done] has been called.
//   - It leaves.
//
// A function that Handle or Serve is calling can still send until it returns. It must use the context that it
// got, or one made from that. So a stage of a pipeline can pass on its last results. A program that takes
// messages with Receive can only answer them during a drain.
//
// If ctx ends first, Drain leaves all the same, within seconds. The error then wraps a [*DrainError] that
// counts what was lost. Drain also returns such an error in these cases:
//   - Since the last [Node.Flush], messages were found to have no receiver, and [Config].OnUndeliverable is
//     not set.
//   - A connection broke since the last Flush, and some of what was sent on it may be lost. The error then
//     wraps [ErrUnknownOutcome].
//   - Messages were not handled, because nobody receives them or because a handler gave up.
//
// A function of Handle or Serve must not call Drain itself, but in another goroutine: Drain would wait for that function
// until ctx ends.
//
// If ctx has ended before the call, Drain still has a short time, as [Node.Leave] has. Drain does not wait
// for messages that nobody receives any more because the context of the last Handle, Messages or Receive was
// cancelled. If the program has called none of these yet, Drain waits 5 s for such a call. It also waits 5 s for
// somebody to accept a stream that has come. Messages and streams that are left count as unhandled.
//
// If the program has just stopped calling Receive, and cancelled nothing, Drain waits for its next call. So ctx needs
// a deadline. When Drain has waited for 10 s, the node logs what Drain waits for. Drain may be called again, and then
// waits for the first call.
func (n *Node) Drain(ctx context.Context) error {
	ctx, cancel := n.leaveContext(ctx)
	defer cancel()
	lost := n.transport.drain(ctx)
	return errors.Join(lost, n.Leave(ctx)) // also if ctx has ended: the PID must be given back
}

// A DrainError counts what [Node.Drain] could not wait for, or could not save.
type DrainError struct {
	// Unsent is how many messages were still waiting for the connection.
	Unsent int
	// Unacknowledged is how many messages were sent in mode Reliable or in parts, and not acknowledged. They
	// may have arrived. Each call and each stream that was still under way counts, too; its user is told.
	Unacknowledged int
	// Undeliverable is how many messages had no receiver. It is 0 if [Config].OnUndeliverable was told of them.
	Undeliverable int
	// Unhandled is how many messages were received by the node but not by the program, or are still being
	// handled. A message of mode Durable counts until [Message.Done]. It comes again, to the next process. A
	// message also counts if its handler returned [ErrDraining] or the end of its context, unless its sender
	// was told.
	Unhandled int
	// Err says why Drain did not wait longer, and what [Node.Flush] reports. It wraps [ErrUnknownOutcome] if the
	// server did not confirm that it has processed everything sent in mode Fast. Then some of those messages may
	// be lost, and nobody knows which.
	Err error
}

func (e *DrainError) Error() string {
	return fmt.Sprintf("fabric: drain: %d messages not sent, %d not acknowledged, %d undeliverable, %d not handled: %v",
		e.Unsent, e.Unacknowledged, e.Undeliverable, e.Unhandled, e.Err)
}

// Unwrap returns e.Err.
func (e *DrainError) Unwrap() error { return e.Err }

// errUnflushed is what a drain reports if the server has not confirmed the messages that were sent last.
var errUnflushed = fmt.Errorf("%w: some of what was sent last may be lost", ErrUnknownOutcome)

// errNobodyReceives is what a drain reports if it did not wait for messages because nobody receives them.
var errNobodyReceives = errors.New("nobody receives messages: the program never did, or has cancelled the contexts of those who did")

// errHandlersInterrupted is what a drain reports if handlers had to give up.
var errHandlersInterrupted = errors.New("handlers could not finish their messages")

// A workerState says whether one worker of Handle or Serve is handling a message now. The context of the worker's
// handler has it as a value.
type workerState struct {
	owner *drainState
	busy  atomic.Bool // a handler has begun and not returned
}

type workerKey struct{}

const (
	// nextReceiverTimeout is how long a drain waits for a new receiver after the last one was cancelled.
	nextReceiverTimeout = 100 * time.Millisecond
	// firstReceiverTimeout is how long a drain waits for the first receiver, and for somebody who accepts a stream.
	firstReceiverTimeout = 5 * time.Second
	// drainLogDelay is how long a drain waits before the log says for what.
	drainLogDelay = 10 * time.Second
)

// drainState knows whether a node drains, and what Drain must wait for besides messages and streams.
type drainState struct {
	*transportEnv

	started     atomic.Bool  // nothing new is sent
	calls       atomic.Int64 // calls that wait for others: see enter
	interrupted atomic.Int64 // messages that a drain kept from being handled: see cutShort
}

// checkCanSend returns why nothing can be sent, or nil.
func (d *drainState) checkCanSend(ctx context.Context) error {
	if ctx.Err() != nil {
		return context.Cause(ctx)
	}
	switch {
	case d.scope.Stopped():
		return ErrClosed
	case d.started.Load() && !d.inHandler(ctx):
		return ErrDraining
	}
	return nil
}

// beginCall begins a call that waits for other processes. A drain waits until the caller calls leave. If enter returns
// an error, the call does not count, and the caller must not call leave.
func (d *drainState) beginCall(ctx context.Context) error {
	d.calls.Add(1) // first, so that either this call sees the drain, or the drain sees this call
	err := d.checkCanSend(ctx)
	if err != nil {
		d.calls.Add(-1)
	}
	return err
}

// endCall ends a call that enter began.
func (d *drainState) endCall() { d.calls.Add(-1) }

// inHandler reports whether ctx belongs to a handler that is running. Such a handler may send while the node
// drains.
func (d *drainState) inHandler(ctx context.Context) bool {
	e, _ := ctx.Value(workerKey{}).(*workerState)
	return e != nil && e.owner == d && e.busy.Load()
}

// countInterrupted takes in the result of a handler. It counts m if the error means that m is lost because the node drains.
func (d *drainState) countInterrupted(m *Message, err error) {
	if err != nil && d.started.Load() && m.replyState() == nil &&
		(errors.Is(err, ErrDraining) || errors.Is(err, ErrClosed) || errors.Is(err, context.Canceled)) {
		d.interrupted.Add(1)
	}
}

// drain waits until nothing is under way, or returns a DrainError.
func (tp *transport) drain(ctx context.Context) error {
	var lost DrainError
	var err error
	if tp.draining.started.Swap(true) { // another call drains, and reports what was lost: wait for it
		select {
		case <-tp.scope.Done:
			return nil
		case <-ctx.Done():
			err = context.Cause(ctx)
		}
	}
	defer time.AfterFunc(drainLogDelay, tp.logDrainState).Stop()
	if err == nil {
		err = tp.poll(ctx, func() bool { return tp.inflight() == 0 })
	}
	if err == nil {
		err = tp.flushAll(ctx, &lost)
	}
	if err == nil && tp.mailbox != nil {
		err = tp.mailbox.Stop(ctx)
	}
	if err == nil {
		err = tp.stopIntake(ctx)
	}
	if err == nil {
		tp.inbound.inbox.acceptAllMail() // otherwise handled could not see that nobody receives it
		err = tp.awaitHandled(ctx, &lost)
	}
	if err == nil {
		err = tp.flushAll(ctx, &lost) // what handlers sent on links, such as large answers, must arrive, too
	}
	if err == nil && tp.draining.interrupted.Load() > 0 {
		lost.Err = joinErrors(lost.Err, errHandlersInterrupted)
	}
	if err == nil && lost.Err == nil {
		return nil
	}
	lost.Err = joinErrors(err, lost.Err)
	if tp.out.Unflushed() {
		lost.Err = joinErrors(lost.Err, errUnflushed)
	}
	if tp.cfg.onUndeliverable == nil { // add those that no Flush has reported
		lost.Undeliverable += int(tp.outcomes.bounces.count.Load() - tp.outcomes.bounces.reported.Load())
	}
	lost.Unsent, lost.Unhandled, lost.Unacknowledged = tp.out.Buffered(), tp.unhandled()+int(tp.draining.interrupted.Load()), tp.inflight()
	for _, l := range tp.out.Links() {
		lost.Unacknowledged += l.Unacknowledged() // without what a call awaits
	}
	return &lost
}

// logDrainState logs what a drain waits for.
func (tp *transport) logDrainState() {
	tp.log.Info("drain waits", "pid", tp.cfg.pid, "connected", tp.nc.IsConnected(), "unsent", tp.out.Buffered(),
		"calls and streams to others", tp.inflight(), "unhandled messages and streams", tp.unhandled())
}

// awaitHandled waits until all messages and streams that came are handled, except those that nobody receives. If there
// are such messages or streams, it notes that in lost.
func (tp *transport) awaitHandled(ctx context.Context, lost *DrainError) error {
	var since time.Time // since when there is something that nobody receives; zero if there is nothing
	err := tp.poll(ctx, func() bool {
		waiting, wait := tp.unhandled(), nextReceiverTimeout
		orphaned, begun := tp.inbound.inbox.orphaned()
		streams := len(tp.links.intake.Streams())
		if orphaned += streams; !begun || streams > 0 {
			wait = firstReceiverTimeout
		}
		switch {
		case orphaned == 0:
			since = time.Time{}
		case since.IsZero():
			since = time.Now()
		}
		return waiting == orphaned && (orphaned == 0 || time.Since(since) > wait)
	})
	if err == nil && !since.IsZero() {
		lost.Err = joinErrors(lost.Err, errNobodyReceives)
	}
	return err
}

// inflight returns how many calls have not returned, plus how many streams of this node are not closed.
func (tp *transport) inflight() int {
	n := int(tp.draining.calls.Load())
	for _, l := range tp.out.Links() {
		if l.IsStream() {
			n++
		}
	}
	return n
}

// flushAll waits until everything that was sent is processed. If the connection is broken, it waits until that
// is back. It notes in lost how many messages had no receiver, and whether a broken connection may have lost
// some.
func (tp *transport) flushAll(ctx context.Context, lost *DrainError) error {
	for {
		err := tp.poll(ctx, func() bool { return tp.out.Buffered() == 0 && tp.nc.IsConnected() })
		if err == nil {
			var found call.Result
			if found, err = tp.outcomes.flush(ctx); tp.cfg.onUndeliverable == nil {
				lost.Undeliverable += found.Messages
				lost.Err = joinErrors(lost.Err, found.Err)
			}
		}
		if err == errConnBroke && !errors.Is(lost.Err, errConnBroke) {
			lost.Err = joinErrors(errConnBroke, lost.Err)
		}
		switch {
		case err == nil:
			return nil
		case ctx.Err() != nil:
			return context.Cause(ctx)
		case !errors.Is(err, ErrDisconnected) && !errors.Is(err, context.DeadlineExceeded):
			return err
		}
	}
}

// stopIntake ends the subscriptions that lead to the inbox and to services. It waits until everything that the server
// had sent before is in the inbox, or in the queues of the services. If the connection breaks, nothing more comes.
func (tp *transport) stopIntake(ctx context.Context) error {
	if tp.inbound.off || tp.inbound.stopped.Swap(true) {
		return nil
	}
	tp.services.drain()
	tp.scope.DrainChans()
	flush, cancel := context.WithTimeout(ctx, DefaultRequestTimeout)
	defer cancel()
	if err := conn.Flush(flush, tp.nc); err != nil && !errors.Is(err, ErrDisconnected) {
		return err
	}
	tp.services.awaitEnd(flush)
	return tp.inbound.awaitDispatched(ctx)
}

// leaveStepTimeout bounds each wait of a node that leaves: in handOut for its own queue, and in depart for the
// server.
const leaveStepTimeout = time.Second

// awaitPublished waits until the connection has everything that is queued, above all answers. Other processes count
// on getting them before they learn that the node has left.
func (tp *transport) awaitPublished(ctx context.Context) {
	ctx, cancel := context.WithTimeout(ctx, leaveStepTimeout)
	defer cancel()
	_ = tp.poll(ctx, tp.out.Idle)
}

// rejectWaiting makes the server send nothing more to the inbox and to services. If the sender of a message that
// nobody has taken yet awaits an answer, depart refuses the message, so that the sender does not wait in
// vain. Processes that ask later hear from the server that nobody is there. Messages that are being handled
// go on.
func (tp *transport) rejectWaiting(ctx context.Context) {
	if tp.inbound.off || ctx.Err() != nil || !tp.nc.IsConnected() {
		return
	}
	ctx, cancel := context.WithTimeout(ctx, leaveStepTimeout)
	defer cancel()
	if err := tp.stopIntake(ctx); err != nil {
		tp.log.Debug("the server did not confirm that nothing more is wanted", "pid", tp.cfg.pid, "err", err)
	}
	for _, q := range append(tp.services.inboxes(), tp.inbound.inbox) {
		for _, m := range q.rejectAwaited() {
			m.releaseLink()
			tp.notices.add(notice{m: m, refused: true})
		}
	}
	_ = tp.poll(ctx, tp.notices.queue.Idle) // if this fails, the senders wait until their deadlines
}

// unhandled returns how many messages wait to be received or are being handled, plus how many streams to this
// node are not closed.
func (tp *transport) unhandled() int {
	n := tp.inbound.inbox.unhandled() + tp.services.unhandled() + tp.links.intake.OpenStreams()
	if tp.mailbox != nil {
		n += tp.mailbox.InHand()
	}
	return n
}
