package mail

import (
	"bytes"
	"fmt"
	"maps"
	"slices"
	"time"

	"github.com/nats-io/nats.go"

	"github.com/natsfabric/natsfabric/internal/wire"
)

// An inBatch is the messages of a record that has several. The server knows only the record, which the receiver
// acknowledges when its last message is finished. Until then this process itself hands out again each message that
// failed, and makes a message a dead letter after its last attempt.
//
// Receiver.mu guards next, held, left and the messages.
type inBatch struct {
	r      *Receiver
	rec    *record
	from   *origin
	tag    wire.Tag
	reader wire.FrameReader // of the record's data, whose memory programs get
	*batchBuffers
	next          int  // the first message that was never handed out
	held          int  // messages that the program has
	unfinished    int  // messages that are not finished
	firstDelivery bool // no process had the batch before
	// suspect says that a process ended while it had the batch, without giving it back. One of the messages may
	// be the reason. So they are handed out one at a time, and only the one that a process has when it ends
	// loses an attempt.
	suspect bool
}

// batchBuffers is the part of an inBatch that is used again.
type batchBuffers struct {
	data     []byte // a copy of the record's data: programs may change what they get
	messages []Received
}

// openBatch reads the data of a record as a batch. It returns nil if the data is damaged.
func (r *Receiver) openBatch(from *origin, t wire.Tag, data []byte) *inBatch {
	reader := wire.NewFrameReader(data)
	b := &inBatch{r: r, from: from, tag: t, reader: reader}
	var it wire.Item
	for reader.Next(&it) {
		if it.Kind != wire.KindSend || it.More || it.HasCRC || it.Wait != 0 {
			return nil
		}
		b.unfinished++
	}
	if reader.Bad || b.unfinished == 0 {
		return nil
	}
	return b
}

// initMessages makes the messages of rec. s is what the process before has stored about them. The caller holds r.mu.
func (b *inBatch) initMessages(rec *record, s uncounted) {
	b.rec, rec.batch = rec, b
	var used bool
	if b.batchBuffers, used = b.r.bufferPool.Get().(*batchBuffers); !used {
		b.batchBuffers = new(batchBuffers)
	}
	b.data = append(b.data[:0], b.reader.Rest()...)
	b.messages = slices.Grow(b.messages[:0], b.unfinished)[:b.unfinished]
	b.firstDelivery, b.suspect = rec.delivered == 1, rec.delivered-s.N > 1
	for i := range b.messages {
		m := &b.messages[i]
		tried, done := s.attemptsOf(i)
		tries := tried + rec.delivered - s.N
		attempt := max(rec.delivered, tries)
		*m = Received{r: b.r, rec: rec, state: unread, attempt: attempt, uncounted: attempt - tries}
		if done {
			m.state = finished
			b.unfinished--
		}
	}
	b.r.batches++
}

// updateCounts keeps the counts when a message has changed its state. The caller holds r.mu.
func (b *inBatch) updateCounts(before, now messageState) {
	r := b.r
	switch before {
	case unread:
		r.batched++
	case held:
		b.held--
	}
	switch now {
	case held:
		b.held++
		return
	case finished:
		b.unfinished--
		r.batched--
	}
	if b.held == 0 && b.next == len(b.messages) {
		r.setBusy(b.rec, false)
	}
	if b.unfinished == 0 && r.tracks(b.rec) {
		r.settle(b.rec)
		if b.firstDelivery { // if not, messages that were done before may follow, and read looks at them
			r.bufferPool.Put(b.batchBuffers)
		}
	}
	r.wake()
}

// deliverAll hands out the messages. It waits while as many messages as may be in flight are not done. When the fetching
// ends, the rest stays, and close gives it back.
func (b *inBatch) deliverAll() {
	r := b.r
	for {
		r.mu.Lock()
		if !r.await(func() bool { return r.unsettled() < r.maxInFlight && (!b.suspect || b.held == 0) }) {
			r.mu.Unlock()
			return
		}
		free := r.maxInFlight - r.unsettled()
		if b.suspect {
			free = 1
		}
		from := b.next
		for ; free > 0 && b.next < len(b.messages); b.next++ {
			if m := &b.messages[b.next]; m.state == unread {
				m.setState(held)
				free--
			}
		}
		some, all := b.messages[from:b.next], b.next == len(b.messages)
		if all && b.unfinished == 0 { // an earlier process was done with all messages, and ended before it acknowledged them
			r.settle(b.rec)
		} else if all && b.held == 0 {
			r.setBusy(b.rec, false)
		}
		r.mu.Unlock()
		b.parseAndDeliver(some)
		if all {
			return
		}
	}
}

// parseAndDeliver reads the next messages, and hands out those that are held.
func (b *inBatch) parseAndDeliver(messages []Received) {
	var (
		some [MaxDeliveryBatch]Delivery
		n    int
		it   wire.Item
	)
	for i := range messages {
		m, at := &messages[i], len(b.data)-b.reader.Left()
		if b.reader.Next(&it); m.state != held { // nobody else has m yet
			continue
		}
		m.offset = at
		if !b.prepareDelivery(m, &it, &some[n]) {
			continue
		}
		if n++; n == len(some) {
			b.r.Deliver(some[:])
			n = 0
		}
	}
	if n > 0 {
		b.r.Deliver(some[:n])
	}
}

// prepareDelivery makes a delivery of m, which is held, with the contents it. If a process ended during the last attempt, ready
// makes m a dead letter instead, and returns false.
func (b *inBatch) prepareDelivery(m *Received, it *wire.Item, d *Delivery) bool {
	r := b.r
	if tries := m.countedAttempts(); r.retryPolicy().exhausted(tries) {
		r.mu.Lock()
		defer r.mu.Unlock()
		m.dead = b.deadLetter(m, tries-1)
		r.queueDeadLetter(m, fmt.Sprintf("the process ended during attempt %d", tries-1))
		return false
	}
	if b.suspect {
		r.storeAttempt(b)
	}
	*d = Delivery{
		Received: m, Attempt: m.attempt, From: b.from.from, Nonce: b.tag.Nonce,
		ID: it.ID, Type: it.Type, Header: it.Header, Data: it.Data,
	}
	return true
}

// item parses m anew.
func (b *inBatch) item(m *Received) (it wire.Item) {
	reader := wire.NewFrameReader(b.data[m.offset:])
	reader.Next(&it)
	return it
}

// deadLetter makes a dead letter of m.
func (b *inBatch) deadLetter(m *Received, attempts int) *deadLetter {
	it := b.item(m)
	header := make(nats.Header, len(it.Header)+4)
	maps.Copy(header, it.Header)
	id := wire.Tag{Kind: wire.KindMail, Nonce: b.tag.Nonce, Type: it.Type, ID: it.ID, Secret: b.tag.Secret}
	header[headerDeadID] = []string{string(id.Append([]byte(b.from.written + ".")))}
	header[headerSubject] = []string{b.from.subject}
	return &deadLetter{from: b.from.from, header: header, data: it.Data, attempts: attempts}
}

// inFlight returns how many messages were handed out and neither are done nor have failed. The caller holds r.mu.
func (b *inBatch) inFlight() (n int) {
	for i := range b.messages {
		if s := b.messages[i].state; s == held || s == parked {
			n++
		}
	}
	return n
}

// retryLoop hands out the messages of batches again that have failed, each when it is due.
func (r *Receiver) retryLoop() {
	timer := time.NewTimer(0)
	defer timer.Stop()
	for {
		select {
		case <-r.retrying:
		case <-timer.C:
		case <-r.fetching.Done():
			return
		}
		var due []*Received
		now := time.Now()
		r.mu.Lock()
		r.retries = slices.DeleteFunc(r.retries, func(m *Received) bool {
			if m.due.After(now) {
				return false
			}
			m.setState(held)
			m.attempt++
			due = append(due, m)
			return true
		})
		if len(r.retries) > 0 {
			first := slices.MinFunc(r.retries, func(a, b *Received) int { return a.due.Compare(b.due) })
			timer.Reset(first.due.Sub(now))
		}
		r.mu.Unlock()
		for _, m := range due {
			it := m.rec.batch.item(m)
			it.Data = bytes.Clone(it.Data)
			var d [1]Delivery
			if m.rec.batch.prepareDelivery(m, &it, &d[0]) {
				r.Deliver(d[:])
			}
		}
	}
}
