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
	ctx, cancel := n.parting(ctx)
	defer cancel()
	lost := n.courier.drain(ctx)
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

// errDeserted is what a drain reports if it did not wait for messages because nobody receives them.
var errDeserted = errors.New("nobody receives messages: the program never did, or has cancelled the contexts of those who did")

// errCutShort is what a drain reports if handlers had to give up.
var errCutShort = errors.New("handlers could not finish their messages")

// A workerState says whether one worker of Handle or Serve is handling a message now. The context of the worker's
// handler has it as a value.
type workerState struct {
	of   *draining
	busy atomic.Bool // a handler has begun and not returned
}

type workerKey struct{}

const (
	// comeback is how long a drain waits for a new receiver after the last one was cancelled.
	comeback = 100 * time.Millisecond
	// debut is how long a drain waits for the first receiver, and for somebody who accepts a stream.
	debut = 5 * time.Second
	// patient is how long a drain waits before the log says for what.
	patient = 10 * time.Second
)

// draining knows whether a node drains, and what Drain must wait for besides messages and streams.
type draining struct {
	*home

	begun  atomic.Bool  // nothing new is sent
	calls  atomic.Int64 // calls that wait for others: see enter
	broken atomic.Int64 // messages that a drain kept from being handled: see cutShort
}

// sendable returns why nothing can be sent, or nil.
func (d *draining) sendable(ctx context.Context) error {
	if ctx.Err() != nil {
		return context.Cause(ctx)
	}
	switch {
	case d.work.Stopped():
		return ErrClosed
	case d.begun.Load() && !d.mayFinish(ctx):
		return ErrDraining
	}
	return nil
}

// enter begins a call that waits for other processes. A drain waits until the caller calls leave. If enter returns
// an error, the call does not count, and the caller must not call leave.
func (d *draining) enter(ctx context.Context) error {
	d.calls.Add(1) // first, so that either this call sees the drain, or the drain sees this call
	err := d.sendable(ctx)
	if err != nil {
		d.calls.Add(-1)
	}
	return err
}

// leave ends a call that enter began.
func (d *draining) leave() { d.calls.Add(-1) }

// mayFinish reports whether ctx belongs to a handler that is running. Such a handler may send while the node
// drains.
func (d *draining) mayFinish(ctx context.Context) bool {
	e, _ := ctx.Value(workerKey{}).(*workerState)
	return e != nil && e.of == d && e.busy.Load()
}

// cutShort takes in the result of a handler. It counts m if the error means that m is lost because the node drains.
func (d *draining) cutShort(m *Message, err error) {
	if err != nil && d.begun.Load() && m.asked() == nil &&
		(errors.Is(err, ErrDraining) || errors.Is(err, ErrClosed) || errors.Is(err, context.Canceled)) {
		d.broken.Add(1)
	}
}

// drain waits until nothing is under way, or returns a DrainError.
func (c *courier) drain(ctx context.Context) error {
	var lost DrainError
	var err error
	if c.draining.begun.Swap(true) { // another call drains, and reports what was lost: wait for it
		select {
		case <-c.work.Done:
			return nil
		case <-ctx.Done():
			err = context.Cause(ctx)
		}
	}
	defer time.AfterFunc(patient, c.explainDrain).Stop()
	if err == nil {
		err = c.poll(ctx, func() bool { return c.underway() == 0 })
	}
	if err == nil {
		err = c.empty(ctx, &lost)
	}
	if err == nil && c.mailbox != nil {
		err = c.mailbox.Stop(ctx)
	}
	if err == nil {
		err = c.stopIntake(ctx)
	}
	if err == nil {
		c.inbound.inbox.takeAllMail() // otherwise handled could not see that nobody receives it
		err = c.handled(ctx, &lost)
	}
	if err == nil {
		err = c.empty(ctx, &lost) // what handlers sent on links, such as large answers, must arrive, too
	}
	if err == nil && c.draining.broken.Load() > 0 {
		lost.Err = both(lost.Err, errCutShort)
	}
	if err == nil && lost.Err == nil {
		return nil
	}
	lost.Err = both(err, lost.Err)
	if c.out.Unflushed() {
		lost.Err = both(lost.Err, errUnflushed)
	}
	if c.cfg.onUndeliverable == nil { // add those that no Flush has reported
		lost.Undeliverable += int(c.outcomes.clerk.count.Load() - c.outcomes.clerk.told.Load())
	}
	lost.Unsent, lost.Unhandled, lost.Unacknowledged = c.out.Buffered(), c.unhandled()+int(c.draining.broken.Load()), c.underway()
	for _, l := range c.out.Links() {
		lost.Unacknowledged += l.Unacknowledged() // without what a call awaits
	}
	return &lost
}

// explainDrain logs what a drain waits for.
func (c *courier) explainDrain() {
	c.log.Info("drain waits", "pid", c.cfg.pid, "connected", c.nc.IsConnected(), "unsent", c.out.Buffered(),
		"calls and streams to others", c.underway(), "unhandled messages and streams", c.unhandled())
}

// handled waits until all messages and streams that came are handled, except those that nobody receives. If there
// are such messages or streams, it notes that in lost.
func (c *courier) handled(ctx context.Context, lost *DrainError) error {
	var since time.Time // since when there is something that nobody receives; zero if there is nothing
	err := c.poll(ctx, func() bool {
		waiting, wait := c.unhandled(), comeback
		deserted, begun := c.inbound.inbox.deserted()
		streams := len(c.links.intake.Streams())
		if deserted += streams; !begun || streams > 0 {
			wait = debut
		}
		switch {
		case deserted == 0:
			since = time.Time{}
		case since.IsZero():
			since = time.Now()
		}
		return waiting == deserted && (deserted == 0 || time.Since(since) > wait)
	})
	if err == nil && !since.IsZero() {
		lost.Err = both(lost.Err, errDeserted)
	}
	return err
}

// underway returns how many calls have not returned, plus how many streams of this node are not closed.
func (c *courier) underway() int {
	n := int(c.draining.calls.Load())
	for _, l := range c.out.Links() {
		if l.IsStream() {
			n++
		}
	}
	return n
}

// empty waits until everything that was sent is processed. If the connection is broken, it waits until that
// is back. It notes in lost how many messages had no receiver, and whether a broken connection may have lost
// some.
func (c *courier) empty(ctx context.Context, lost *DrainError) error {
	for {
		err := c.poll(ctx, func() bool { return c.out.Buffered() == 0 && c.nc.IsConnected() })
		if err == nil {
			var found call.Result
			if found, err = c.outcomes.processed(ctx); c.cfg.onUndeliverable == nil {
				lost.Undeliverable += found.Messages
				lost.Err = both(lost.Err, found.Err)
			}
		}
		if err == errBroken && !errors.Is(lost.Err, errBroken) {
			lost.Err = both(errBroken, lost.Err)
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
func (c *courier) stopIntake(ctx context.Context) error {
	if c.inbound.off || c.inbound.ended.Swap(true) {
		return nil
	}
	c.services.drain()
	c.work.DrainChans()
	flush, cancel := context.WithTimeout(ctx, DefaultRequestTimeout)
	defer cancel()
	if err := conn.Flush(flush, c.nc); err != nil && !errors.Is(err, ErrDisconnected) {
		return err
	}
	c.services.awaitEnd(flush)
	return c.inbound.emptied(ctx)
}

// departTimeout bounds each wait of a node that leaves: in handOut for its own queue, and in depart for the
// server.
const departTimeout = time.Second

// handOut waits until the connection has everything that is queued, above all answers. Other processes count
// on getting them before they learn that the node has left.
func (c *courier) handOut(ctx context.Context) {
	ctx, cancel := context.WithTimeout(ctx, departTimeout)
	defer cancel()
	_ = c.poll(ctx, c.out.Idle)
}

// depart makes the server send nothing more to the inbox and to services. If the sender of a message that
// nobody has taken yet awaits an answer, depart refuses the message, so that the sender does not wait in
// vain. Processes that ask later hear from the server that nobody is there. Messages that are being handled
// go on.
func (c *courier) depart(ctx context.Context) {
	if c.inbound.off || ctx.Err() != nil || !c.nc.IsConnected() {
		return
	}
	ctx, cancel := context.WithTimeout(ctx, departTimeout)
	defer cancel()
	if err := c.stopIntake(ctx); err != nil {
		c.log.Debug("the server did not confirm that nothing more is wanted", "pid", c.cfg.pid, "err", err)
	}
	for _, q := range append(c.services.inboxes(), c.inbound.inbox) {
		for _, m := range q.abandon() {
			m.taken()
			c.notices.add(notice{m: m, refused: true})
		}
	}
	_ = c.poll(ctx, c.notices.queue.Idle) // if this fails, the senders wait until their deadlines
}

// unhandled returns how many messages wait to be received or are being handled, plus how many streams to this
// node are not closed.
func (c *courier) unhandled() int {
	n := c.inbound.inbox.unhandled() + c.services.unhandled() + c.links.intake.OpenStreams()
	if c.mailbox != nil {
		n += c.mailbox.InHand()
	}
	return n
}
