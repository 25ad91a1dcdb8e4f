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

// A queue is the way to one mailbox. Small messages that come at the same moment gather in a batch, which becomes one
// record. While at most few messages are not stored, a batch leaves at once, so few callers never wait for each other.
// With more, a batch gathers until fewer than maxRecords records wait for the server's acknowledgement, for repeatAfter
// at most. Nobody waits for more messages to come.
type queue struct {
	to string

	mu       sync.Mutex    // guards the fields below, and the batches that gather
	messages int           // that are not stored
	records  int           // that have left, and are not stored
	alone    int           // how many of the last messages in a row found no other under way
	batches  []*outBatch   // that gather
	room     int           // how many messages may be in batches before the mailbox is counted again
	counting chan struct{} // closed when the count that is under way has ended; nil if there is none
	full     time.Time     // when the last count left no room
}

// While one batch is under way, the callers of the batch before gather in the next. With a larger maxRecords, batches
// would have fewer messages, and the server more work.
const (
	few        = 16
	maxRecords = 2
)

// Bounds of a batch. A larger message than maxItem is a record of its own.
const (
	maxItems = 128
	maxItem  = 4 << 10
	maxBatch = 64 << 10
)

// An outBatch is messages that become one record.
type outBatch struct {
	data  *[]byte // a frame of package wire, from Sender.buffers
	first uint64  // the id of the first message
	count int
	began time.Time
	until time.Time     // when the last caller gives up; zero: no caller has a deadline
	late  *time.Timer   // set if the batch waits for other records: it ends the waiting
	done  chan struct{} // closed when err is set
	err   error
}

// fitsBatch reports whether m may be in a batch. A message whose id the caller chose may not, because the server must
// know that id again.
func (m *Message) fitsBatch() bool {
	return !m.Chosen && int64(len(m.Data))+wire.HeaderLen(m.Header) <= maxItem
}

// maxQueues bounds the queues that are kept although nothing is under way.
const maxQueues = 1024

// queueTo returns the queue to the mailbox of pid.
func (s *Sender) queueTo(pid string) *queue {
	s.mu.Lock()
	defer s.mu.Unlock()
	q := s.queues[pid]
	if q == nil {
		if s.queues == nil || len(s.queues) >= maxQueues {
			s.queues = make(map[string]*queue) // goroutines that use one of the dropped queues go on with it
		}
		q = &queue{to: pid}
		s.queues[pid] = q
	}
	return q
}

// add adds m to a batch, for a caller that waits until the given time. If the batch is new, the caller must call start.
// If there seems to be only one caller, add returns nil: the caller must store m by itself, and call stored.
func (q *queue) add(m *Message, until time.Time, buffers *sync.Pool) (b *outBatch, isNew bool) {
	q.mu.Lock()
	defer q.mu.Unlock()
	q.messages++
	if q.alone++; q.messages > 1 {
		q.alone = 0
	} else if q.alone > 1 {
		q.records++
		return nil, false
	}
	for _, open := range slices.Backward(q.batches) {
		if open.until.IsZero() == until.IsZero() { // a caller without a deadline would wait too long among the others
			b = open
			break
		}
	}
	if isNew = b == nil || b.count == maxItems || len(*b.data) >= maxBatch; isNew {
		b = &outBatch{first: m.ID, began: time.Now(), done: make(chan struct{})}
		if b.data, _ = buffers.Get().(*[]byte); b.data == nil {
			b.data = new([]byte)
		}
		*b.data = (*b.data)[:0]
		q.batches = append(q.batches, b)
	}
	*b.data = wire.AppendItem(*b.data, &wire.Item{Kind: wire.KindSend, Type: m.Type, ID: m.ID, Header: m.Header, Data: m.Data})
	b.count++
	if until.After(b.until) {
		b.until = until
	}
	return b, isNew
}

// start returns true if b leaves now. Then the caller must store b, and call stored. Otherwise a call of stored
// has returned b or will return it, or b is given to carry after repeatAfter.
func (q *queue) start(b *outBatch, carry func(*queue, *outBatch)) bool {
	q.mu.Lock()
	defer q.mu.Unlock()
	if !slices.Contains(q.batches, b) {
		return false
	}
	if q.mayLeave() {
		return q.take(b)
	}
	b.late = time.AfterFunc(repeatAfter, func() {
		q.mu.Lock()
		taken := q.take(b)
		q.mu.Unlock()
		if taken {
			carry(q, b)
		}
	})
	return false
}

// mayLeave reports whether another record may be under way. The caller holds q.mu.
func (q *queue) mayLeave() bool { return q.messages <= few || q.records < maxRecords }

// take ends the gathering of b. It returns false if b has left already. The caller holds q.mu.
func (q *queue) take(b *outBatch) bool {
	i := slices.Index(q.batches, b)
	if i >= 0 {
		q.batches = slices.Delete(q.batches, i, i+1)
		q.records++
	}
	return i >= 0
}

// stored notes that a record with so many messages is no longer under way. If it returns a batch, the caller must store
// that, and call stored again.
func (q *queue) stored(messages int) *outBatch {
	q.mu.Lock()
	defer q.mu.Unlock()
	q.messages -= messages
	q.records--
	for _, next := range q.batches {
		// If the few callers of this record are all back, their batch does not wait for a new goroutine to begin.
		allBack := messages > 1 && next.count >= messages && q.messages <= few
		if q.mayLeave() && (next.late != nil || allBack) {
			if next.late != nil {
				next.late.Stop()
			}
			q.take(next)
			return next
		}
	}
	return nil
}

// errApart says that a batch was not stored, and that each caller must try its message by itself.
var errApart = errors.New("the batch was not stored")

// postInBatch is Post for a message that may be in a batch.
func (s *Sender) postInBatch(ctx context.Context, q *queue, m *Message) error {
	until, bounded := ctx.Deadline()
	b, isNew := q.add(m, until, &s.buffers)
	if isNew {
		runtime.Gosched() // callers that were woken together with this one add their messages first
		switch leaves := q.start(b, s.carry); {
		case leaves && b.count == 1:
			s.buffers.Put(b.data)
			b = nil
		case leaves:
			s.carry(q, b)
		}
	}
	if b == nil {
		err := s.postAlone(ctx, q.to, m)
		s.carry(q, q.stored(1))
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
	case errApart:
		if waited := time.Since(b.began); !bounded && waited >= repeatAfter { // the batch has taken a part of the time
			var cancel context.CancelFunc
			ctx, cancel = context.WithTimeout(ctx, max(s.Limit-waited, repeatAfter))
			defer cancel()
		}
		return s.postAlone(ctx, q.to, m)
	}
	return fmt.Errorf("message %d, stored with others: %w", m.ID, b.err)
}

// carry has first stored, unless it is nil, and then the batches that wait for it. It does not wait.
func (s *Sender) carry(q *queue, first *outBatch) {
	if first == nil {
		return
	}
	all := func() {
		for b := first; b != nil; b = q.stored(b.count) {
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
func (s *Sender) storeBatch(q *queue, b *outBatch) error {
	if s.ctx.Err() != nil {
		return errdefs.ErrClosed
	}
	if !s.hasRoom(q, b) {
		return errApart
	}
	ctx := context.WithoutCancel(s.ctx) // Close ends the call
	if !b.until.IsZero() {
		var cancel context.CancelFunc
		ctx, cancel = context.WithDeadline(ctx, b.until)
		defer cancel()
	}
	id := wire.Tag{Kind: wire.KindFrame, Nonce: s.Nonce, ID: b.first, Secret: wire.Random(wire.SecretLen)}
	err := s.store(ctx, s.newWrite(q.to, id, b.count, nil, *b.data))
	if err != nil && !errors.Is(err, errdefs.ErrUnknownOutcome) && !errors.Is(err, errdefs.ErrClosed) {
		return errApart
	}
	return err
}

// countEvery is how long messages are stored one by one before the records that wait for a process are counted again.
const countEvery = 100 * time.Millisecond

// hasRoom reports whether b may be stored. The server limits the records that wait from one sender
// to one receiver, and a batch is one record. So batches may have half as many messages as the limit, and then each
// message is a record again. Few callers do not wait until the records are counted.
func (s *Sender) hasRoom(q *queue, b *outBatch) bool {
	n := b.count
	q.mu.Lock()
	defer q.mu.Unlock()
	if q.room < n && q.counting == nil && time.Since(q.full) >= countEvery {
		if counted := make(chan struct{}); s.Go(func() { s.count(q, counted) }) {
			q.counting = counted
		}
	}
	if counted := q.counting; counted != nil && q.room < n && (q.messages > few || b.late != nil) {
		q.mu.Unlock()
		<-counted
		q.mu.Lock()
	}
	if q.room < n {
		return false
	}
	q.room -= n
	return true
}

// count asks the server how many records wait, and sets q.room. Each of them may be a full batch.
func (s *Sender) count(q *queue, counted chan<- struct{}) {
	defer close(counted)
	ctx, cancel := context.WithTimeout(s.ctx, requestTime)
	defer cancel()
	records, limit, err := s.Store.Quota(ctx, s.Subjects.Mail(q.to))
	if err != nil {
		s.Logger.Debug("messages are stored one by one", "pid", q.to, "err", err)
	}
	q.mu.Lock()
	defer q.mu.Unlock()
	q.counting = nil
	if q.room = limit/2 - records*maxItems; q.room < maxItems {
		q.room, q.full = 0, time.Now()
	}
}
