package mail

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"time"

	"github.com/nats-io/nats.go"

	"github.com/natsfabric/natsfabric/internal/call"
	"github.com/natsfabric/natsfabric/internal/conn"
	"github.com/natsfabric/natsfabric/internal/errdefs"
	"github.com/natsfabric/natsfabric/internal/kv"
	"github.com/natsfabric/natsfabric/internal/pause"
	"github.com/natsfabric/natsfabric/internal/token"
	"github.com/natsfabric/natsfabric/internal/wire"
)

// An attempt is repeated after repeatAfter, then every repeatEvery, until repeatUntil. Until then the server
// still knows the id if one of the attempts was stored. A stream without a leader does not answer. When it
// has a leader again, it does not answer the earlier attempts either, so they must be repeated. On a narrow link, an
// attempt is repeated no sooner than storeTime after it has reached the server.
const (
	firstRetryDelay = time.Second
	retryInterval   = 2 * time.Second
	retryTimeout    = MinWindow * 3 / 4
	minStoreWait    = firstRetryDelay / 2
)

// retryDelayPerRecord is by how much each record that waits delays the repetitions of all records. So a stream that
// is slow because of many callers gets at most 5000 repetitions a second.
const retryDelayPerRecord = time.Second / 5000

// A pendingWrite is a record on its way into a stream. All its attempts have the same id, so the server stores it once. They
// are acknowledged at the same address, which no other write has.
type pendingWrite struct {
	nats.Msg
	stream   string
	to       string // the PID that the address of the acknowledgement names
	id       uint64
	messages int // 0 for a dead letter

	call       *call.Call   // ends with the next answer
	reply      *call.Result // that wait has got, and judge has not seen yet
	began      time.Time    // of the first attempt
	deadline   time.Time    // when a caller without a deadline gives up; otherwise zero
	tries      int
	unanswered int   // attempts without an answer: they may have been stored
	refused    bool  // an attempt was refused while another was open
	err        error // of the last attempt
}

// newWrite returns the write of a record with so many messages for the process named to.
func (s *Sender) newWrite(to string, id wire.Tag, messages int, header nats.Header, data []byte) *pendingWrite {
	full := make(nats.Header, len(header)+1)
	maps.Copy(full, header)
	var buf [128]byte
	full[wire.HeaderID] = []string{string(id.Append(append(append(buf[:0], token.WritePID(s.PID)...), '.')))}
	return &pendingWrite{
		Msg:    nats.Msg{Subject: s.Subjects.Mail(to), Header: full, Data: data},
		stream: s.stream, to: to, id: id.ID, messages: messages,
	}
}

// store returns nil when w is stored. It repeats w until then, until ctx ends or, if ctx has no deadline, until
// limitFor has passed. An error wraps errdefs.ErrUnknownOutcome, or says that the record was not stored.
func (s *Sender) store(ctx context.Context, w *pendingWrite) error {
	w.call = s.calls.Open(w.id, w.to, "")
	defer s.calls.Remove(w.call)
	var buf [160]byte
	tag := wire.Tag{Kind: wire.KindMail, Nonce: s.Nonce, ID: w.id, Secret: w.call.Secret}
	w.Reply = string(tag.Append(append(buf[:0], s.ackPrefixFor(w.to)...)))
	for {
		end := s.attempt(ctx, w)
		if w.reply != nil {
			if final, err := w.evaluateReply(); final {
				return err
			}
			s.calls.Add(w.call)
			end = s.backOff(ctx, w)
		}
		if end != nil {
			return w.abandonedError(end)
		}
	}
}

// attempt publishes w, and waits for an answer until the next attempt is due. It returns an error if there is to be no
// further attempt.
func (s *Sender) attempt(ctx context.Context, w *pendingWrite) error {
	if s.ctx.Err() != nil { // Close may not have seen the call
		return errdefs.ErrClosed
	}
	leave, err := s.enterWindow(ctx, len(w.Data))
	if err != nil {
		return err
	}
	if w.unanswered > 0 && time.Since(w.began) >= retryTimeout { // it would be stored twice
		leave(false)
		if w.err != nil && !errors.Is(w.err, errdefs.ErrDisconnected) {
			return fmt.Errorf("too late to repeat it: %v", w.err)
		}
		return w.wait(ctx, nil, nil)
	}
	pause := firstRetryDelay
	if w.tries++; w.tries == 1 {
		w.began = time.Now()
		if _, bounded := ctx.Deadline(); !bounded {
			w.deadline = w.began.Add(s.timeoutFor(len(w.Data)))
		}
	} else {
		pause = max(retryInterval, time.Duration(s.calls.Len())*retryDelayPerRecord)
	}
	if w.err = s.publish(w); w.err != nil && w.tries == 1 {
		leave(false)
		err, w.err = w.err, nil
		return err
	}
	if err = w.wait(ctx, time.After(pause-minStoreWait), nil); err == nil && w.reply == nil {
		err = s.awaitArrival(ctx, w)
	}
	leave(err == nil && w.err == nil)
	if err == nil && w.reply == nil {
		err = w.wait(ctx, time.After(minStoreWait), nil)
	}
	return err
}

// publish hands w to the connection.
func (s *Sender) publish(w *pendingWrite) error {
	if err := conn.Online(s.nc); err != nil {
		return err // otherwise the buffer of a borrowed connection would take it
	}
	if err := s.nc.PublishMsg(&w.Msg); err != nil {
		return conn.PublishError(s.nc, err, len(w.Data), s.MaxPayload())
	}
	if w.unanswered++; w.tries == 1 {
		s.sent.Add(uint64(w.messages))
	}
	return nil
}

// awaitArrival is wait, until the server has read the last attempt or the connection has broken. The server answers a
// ping only after it has read all that came before.
func (s *Sender) awaitArrival(ctx context.Context, w *pendingWrite) error {
	if conn.Online(s.nc) != nil {
		return nil
	}
	ping, done := context.WithTimeout(s.ctx, s.timeoutFor(len(w.Data))+retryTimeout)
	defer done()
	s.Go(func() { // a writer that waits for the server may hold the lock of nats.go
		defer done()
		_ = s.nc.FlushWithContext(ping)
	})
	return w.wait(ctx, nil, ping.Done())
}

// wait returns nil when w is answered, or when due or event is ready. It returns an error if the caller gives up before.
func (w *pendingWrite) wait(ctx context.Context, due <-chan time.Time, event <-chan struct{}) (err error) {
	var late <-chan time.Time
	if !w.deadline.IsZero() && (w.tries > 1 || due == nil) { // the first pause is shorter than any limit
		late = time.After(time.Until(w.deadline))
	}
	select {
	case a := <-w.call.Result:
		w.reply = &a
		return nil
	case <-due:
	case <-event:
	case <-late:
		err = context.DeadlineExceeded
	case <-ctx.Done():
		err = context.Cause(ctx)
	}
	if len(w.call.Result) > 0 { // it came at the same moment
		w.reply = new(<-w.call.Result)
		return nil
	}
	return err
}

// evaluateReply says what the answer to w means. If it is final, w is stored, or err says why not.
func (w *pendingWrite) evaluateReply() (final bool, err error) {
	a := w.reply
	w.reply = nil
	switch a.Err {
	case errdefs.ErrClosed:
		return true, w.abandonedError(a.Err)
	case call.ErrBounced: // no stream takes this subject
		w.err = errdefs.ErrNoMail
	case nil:
		w.err = readAck(w.stream, a.Data)
	default: // a permission is missing
		w.err = a.Err
	}
	if errors.Is(w.err, ErrForeign) { // our stream's own answer is still to come
		return false, nil
	}
	w.unanswered = max(w.unanswered-1, 0)
	switch {
	case w.err == nil:
		return true, nil
	case errors.Is(w.err, ErrBusy), w.err == errdefs.ErrNoMail:
		return false, nil
	case errors.Is(w.err, ErrFull):
		w.err = fmt.Errorf("%w: %w", errdefs.ErrMailboxFull, w.err)
	case errors.Is(w.err, ErrTooLarge):
		w.err = fmt.Errorf("%w: %w", errdefs.ErrTooLarge, w.err)
	}
	switch {
	case w.unanswered == 0:
		return true, w.err
	case a.Err != nil:
		return true, fmt.Errorf("%w: message %d: an attempt was not answered, another: %w", errdefs.ErrUnknownOutcome, w.id, w.err)
	case !w.refused: // the open attempt may be stored, and then the next one is acknowledged
		w.refused = true
		return false, nil
	}
	// The error must not match one that says that nothing was stored.
	return true, fmt.Errorf("%w: message %d: an attempt was not answered, another: %v", errdefs.ErrUnknownOutcome, w.id, w.err)
}

// backOff waits before the next attempt. If there was no stream, it then opens the streams again.
func (s *Sender) backOff(ctx context.Context, w *pendingWrite) error {
	if !w.deadline.IsZero() {
		var cancel context.CancelFunc
		ctx, cancel = context.WithDeadline(ctx, w.deadline)
		defer cancel()
	}
	if err := pause.Backoff(ctx, w.tries); err != nil {
		return err
	}
	if w.err != errdefs.ErrNoMail {
		return nil
	}
	return s.reopen(ctx, s.open)
}

// reopen calls open after a stream or a mailbox was not found, because it may have to be made. A stream
// without a leader does not answer, and does not answer later either, when it has one. Then lookAfter returns
// nil after the time between two attempts, and the next attempt finds out.
func (s *Sender) reopen(ctx context.Context, open func(context.Context) error) error {
	s.opened.Store(false)
	soon, cancel := context.WithTimeout(ctx, retryInterval)
	defer cancel()
	err := open(soon)
	switch {
	case errors.Is(err, kv.ErrPermission): // a missing permission shows by silence, too
	case err != nil && soon.Err() != nil && ctx.Err() == nil:
		s.opened.Store(true) // the streams were there before, and probably still are
		return nil
	}
	return err
}

// abandonedError returns the error of a write that was given up because of end.
func (w *pendingWrite) abandonedError(end error) error {
	waited := time.Since(w.began).Round(time.Millisecond)
	switch {
	case w.unanswered > 0:
		return fmt.Errorf("%w: message %d was not acknowledged as stored within %v: %w", errdefs.ErrUnknownOutcome, w.id, waited, end)
	case w.err != nil && !errors.Is(end, errdefs.ErrNoMail):
		return fmt.Errorf("message %d was not stored within %v: %w: %w", w.id, waited, w.err, end)
	}
	return end
}
