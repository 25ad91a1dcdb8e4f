package mail

import (
	"context"
	"errors"
	"fmt"
	"runtime"
	"slices"
	"sync"
	"time"

	"github.com/natsfabric/natsfabric/internal/errdefs"
	"github.com/natsfabric/natsfabric/internal/wire"
)

// A sendBatcher is the way to one mailbox. Small messages that come at the same moment gather in a batch, which becomes one
// record. While at most few messages are not stored, a batch leaves at once, so few callers never wait for each other.
// With more, a batch gathers until fewer than maxRecords records wait for the server's acknowledgement, for repeatAfter
// at most. Nobody waits for more messages to come.
type sendBatcher struct {
	to string

	mu               sync.Mutex    // guards the fields below, and the batches that gather
	messages         int           // that are not stored
	records          int           // that have left, and are not stored
	soloStreak       int           // how many of the last messages in a row found no other under way
	batches          []*outBatch   // that gather
	batchQuota       int           // how many messages may be in batches before the mailbox is counted again
	quotaRefresh     chan struct{} // closed when the count that is under way has ended; nil if there is none
	quotaExhaustedAt time.Time     // when the last count left no room
}

// While one batch is under way, the callers of the batch before gather in the next. With a larger maxRecords, batches
// would have fewer messages, and the server more work.
const (
	maxUnbatchedMessages = 16
	maxRecordsInFlight   = 2
)

// Bounds of a batch. A larger message than maxItem is a record of its own.
const (
	maxBatchMessages = 128
	maxBatchedSize   = 4 << 10
	maxBatchBytes    = 64 << 10
)

// An outBatch is messages that become one record.
type outBatch struct {
	data       *[]byte // a frame of package wire, from Sender.buffers
	first      uint64  // the id of the first message
	count      int
	began      time.Time
	deadline   time.Time     // when the last caller gives up; zero: no caller has a deadline
	flushTimer *time.Timer   // set if the batch waits for other records: it ends the waiting
	done       chan struct{} // closed when err is set
	err        error
}

// fitsBatch reports whether m may be in a batch. A message whose id the caller chose may not, because the server must
// know that id again.
func (m *Message) fitsBatch() bool {
	return !m.Chosen && int64(len(m.Data))+wire.HeaderLen(m.Header) <= maxBatchedSize
}

// maxBatchers bounds the queues that are kept although nothing is under way.
const maxBatchers = 1024

// batcherFor returns the queue to the mailbox of pid.
func (s *Sender) batcherFor(pid string) *sendBatcher {
	s.mu.Lock()
	defer s.mu.Unlock()
	q := s.batchers[pid]
	if q == nil {
		if s.batchers == nil || len(s.batchers) >= maxBatchers {
			s.batchers = make(map[string]*sendBatcher) // goroutines that use one of the dropped queues go on with it
		}
		q = &sendBatcher{to: pid}
		s.batchers[pid] = q
	}
	return q
}

// add adds m to a batch, for a caller that waits until the given time. If the batch is new, the caller must call start.
// If there seems to be only one caller, add returns nil: the caller must store m by itself, and call stored.
func (q *sendBatcher) add(m *Message, until time.Time, buffers *sync.Pool) (b *outBatch, isNew bool) {
	q.mu.Lock()
	defer q.mu.Unlock()
	q.messages++
	if q.soloStreak++; q.messages > 1 {
		q.soloStreak = 0
	} else if q.soloStreak > 1 {
		q.records++
		return nil, false
	}
	for _, open := range slices.Backward(q.batches) {
		if open.deadline.IsZero() == until.IsZero() { // a caller without a deadline would wait too long among the others
			b = open
			break
		}
	}
	if isNew = b == nil || b.count == maxBatchMessages || len(*b.data) >= maxBatchBytes; isNew {
		b = &outBatch{first: m.ID, began: time.Now(), done: make(chan struct{})}
		if b.data, _ = buffers.Get().(*[]byte); b.data == nil {
			b.data = new([]byte)
		}
		*b.data = (*b.data)[:0]
		q.batches = append(q.batches, b)
	}
	*b.data = wire.AppendItem(*b.data, &wire.Item{Kind: wire.KindSend, Type: m.Type, ID: m.ID, Header: m.Header, Data: m.Data})
	b.count++
	if until.After(b.deadline) {
		b.deadline = until
	}
	return b, isNew
}

// sendOrDefer returns true if b leaves now. Then the caller must store b, and call stored. Otherwise a call of stored
// has returned b or will return it, or b is given to carry after repeatAfter.
func (q *sendBatcher) sendOrDefer(b *outBatch, send func(*sendBatcher, *outBatch)) bool {
	q.mu.Lock()
	defer q.mu.Unlock()
	if !slices.Contains(q.batches, b) {
		return false
	}
	if q.maySend() {
		return q.seal(b)
	}
	b.flushTimer = time.AfterFunc(firstRetryDelay, func() {
		q.mu.Lock()
		taken := q.seal(b)
		q.mu.Unlock()
		if taken {
			send(q, b)
		}
	})
	return false
}

// maySend reports whether another record may be under way. The caller holds q.mu.
func (q *sendBatcher) maySend() bool {
	return q.messages <= maxUnbatchedMessages || q.records < maxRecordsInFlight
}

// seal ends the gathering of b. It returns false if b has left already. The caller holds q.mu.
func (q *sendBatcher) seal(b *outBatch) bool {
	i := slices.Index(q.batches, b)
	if i >= 0 {
		q.batches = slices.Delete(q.batches, i, i+1)
		q.records++
	}
	return i >= 0
}

// finishRecord notes that a record with so many messages is no longer under way. If it returns a batch, the caller must store
// that, and call stored again.
func (q *sendBatcher) finishRecord(messages int) *outBatch {
	q.mu.Lock()
	defer q.mu.Unlock()
	q.messages -= messages
	q.records--
	for _, next := range q.batches {
		// If the few callers of this record are all back, their batch does not wait for a new goroutine to begin.
		allBack := messages > 1 && next.count >= messages && q.messages <= maxUnbatchedMessages
		if q.maySend() && (next.flushTimer != nil || allBack) {
			if next.flushTimer != nil {
				next.flushTimer.Stop()
			}
			q.seal(next)
			return next
		}
	}
	return nil
}

// errSendSeparately says that a batch was not stored, and that each caller must try its message by itself.
var errSendSeparately = errors.New("the batch was not stored")

// postInBatch is Post for a message that may be in a batch.
func (s *Sender) postInBatch(ctx context.Context, q *sendBatcher, m *Message) error {
	until, bounded := ctx.Deadline()
	b, isNew := q.add(m, until, &s.buffers)
	if isNew {
		runtime.Gosched() // callers that were woken together with this one add their messages first
		switch sendNow := q.sendOrDefer(b, s.sendBatches); {
		case sendNow && b.count == 1:
			s.buffers.Put(b.data)
			b = nil
		case sendNow:
			s.sendBatches(q, b)
		}
	}
	if b == nil {
		err := s.postAlone(ctx, q.to, m)
		s.sendBatches(q, q.finishRecord(1))
		return err
	}
	select {
	case <-b.done:
	case <-ctx.Done():
		return fmt.Errorf("%w: message %d was not acknowledged as stored: %w", errdefs.ErrUnknownOutcome, m.ID, context.Cause(ctx))
	}
	switch b.err {
	case nil, errdefs.ErrClosed:
		return b.err
	case errSendSeparately:
		if waited := time.Since(b.began); !bounded && waited >= firstRetryDelay { // the batch has taken a part of the time
			var cancel context.CancelFunc
			ctx, cancel = context.WithTimeout(ctx, max(s.Timeout-waited, firstRetryDelay))
			defer cancel()
		}
		return s.postAlone(ctx, q.to, m)
	}
	return fmt.Errorf("message %d, stored with others: %w", m.ID, b.err)
}

// sendBatches has first stored, unless it is nil, and then the batches that wait for it. It does not wait.
func (s *Sender) sendBatches(q *sendBatcher, first *outBatch) {
	if first == nil {
		return
	}
	all := func() {
		for b := first; b != nil; b = q.finishRecord(b.count) {
			b.err = s.storeBatch(q, b)
			close(b.done)
			s.buffers.Put(b.data)
			runtime.Gosched() // the callers that were just woken add their next messages to the batch that waits
		}
	}
	if !s.Go(all) {
		all() // the node has closed, so each batch fails at once
	}
}

// storeBatch returns nil when b is stored. If b was certainly not stored, it returns errApart: there may be room for
// some of the messages, and each caller learns what became of its own.
func (s *Sender) storeBatch(q *sendBatcher, b *outBatch) error {
	if s.ctx.Err() != nil {
		return errdefs.ErrClosed
	}
	if !s.reserveQuota(q, b) {
		return errSendSeparately
	}
	ctx := context.WithoutCancel(s.ctx) // Close ends the call
	if !b.deadline.IsZero() {
		var cancel context.CancelFunc
		ctx, cancel = context.WithDeadline(ctx, b.deadline)
		defer cancel()
	}
	id := wire.Tag{Kind: wire.KindFrame, Nonce: s.Nonce, ID: b.first, Secret: wire.Random(wire.SecretLen)}
	err := s.store(ctx, s.newWrite(q.to, id, b.count, nil, *b.data))
	if err != nil && !errors.Is(err, errdefs.ErrUnknownOutcome) && !errors.Is(err, errdefs.ErrClosed) {
		return errSendSeparately
	}
	return err
}

// quotaRefreshInterval is how long messages are stored one by one before the records that wait for a process are counted again.
const quotaRefreshInterval = 100 * time.Millisecond

// reserveQuota reports whether b may be stored. The server limits the records that wait from one sender
// to one receiver, and a batch is one record. So batches may have half as many messages as the limit, and then each
// message is a record again. Few callers do not wait until the records are counted.
func (s *Sender) reserveQuota(q *sendBatcher, b *outBatch) bool {
	n := b.count
	q.mu.Lock()
	defer q.mu.Unlock()
	if q.batchQuota < n && q.quotaRefresh == nil && time.Since(q.quotaExhaustedAt) >= quotaRefreshInterval {
		if counted := make(chan struct{}); s.Go(func() { s.refreshQuota(q, counted) }) {
			q.quotaRefresh = counted
		}
	}
	if counted := q.quotaRefresh; counted != nil && q.batchQuota < n && (q.messages > maxUnbatchedMessages || b.flushTimer != nil) {
		q.mu.Unlock()
		<-counted
		q.mu.Lock()
	}
	if q.batchQuota < n {
		return false
	}
	q.batchQuota -= n
	return true
}

// refreshQuota asks the server how many records wait, and sets q.room. Each of them may be a full batch.
func (s *Sender) refreshQuota(q *sendBatcher, counted chan<- struct{}) {
	defer close(counted)
	ctx, cancel := context.WithTimeout(s.ctx, requestTimeout)
	defer cancel()
	records, limit, err := s.Store.Quota(ctx, s.Subjects.Mail(q.to))
	if err != nil {
		s.Logger.Debug("messages are stored one by one", "pid", q.to, "err", err)
	}
	q.mu.Lock()
	defer q.mu.Unlock()
	q.quotaRefresh = nil
	if q.batchQuota = limit/2 - records*maxBatchMessages; q.batchQuota < maxBatchMessages {
		q.batchQuota, q.quotaExhaustedAt = 0, time.Now()
	}
}
