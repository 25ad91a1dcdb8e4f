package mail

import (
	"bytes"
	"fmt"
	"maps"
	"slices"
	"time"

	"github.com/nats-io/nats.go"

	"github.com/natsfabric/natsfabric/internal/protocol/wire"
)

// An inBatch is a received record with several messages. The server knows only the record, which the
// receiver acknowledges when its last message is finished. So the receiver itself retries each failed
// message, and stores it as a dead letter after its last attempt.
//
// Receiver.mu guards next, held, unfinished and the messages.
type inBatch struct {
	r      *Receiver
	rec    *record
	from   *origin
	tag    wire.Tag
	reader wire.FrameReader // over the record's data, which deliveries point into
	*batchBuffers
	next          int  // the first message that has not been delivered
	held          int  // the number of messages in the state held
	unfinished    int  // messages that are not finished
	firstDelivery bool // no process had the batch before
}

// batchBuffers is the pooled memory of an inBatch. A Delivery points into it only through its
// Received, which is therefore invalid after Done.
type batchBuffers struct {
	data     []byte // a copy of the record's data, because programs may modify their messages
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

// initMessages attaches b to rec and initializes its messages. The caller holds r.mu.
func (b *inBatch) initMessages(rec *record, past pastAttempts) {
	b.rec, rec.batch = rec, b
	var used bool
	b.batchBuffers, used = b.r.bufferPool.Get().(*batchBuffers)
	if !used {
		b.batchBuffers = new(batchBuffers)
	}
	b.data = append(b.data[:0], b.reader.Rest()...)
	b.messages = slices.Grow(b.messages[:0], b.unfinished)[:b.unfinished]
	b.firstDelivery = rec.delivered == 1
	for i := range b.messages {
		m := &b.messages[i]
		tried, done := past.ofMessage(i)
		*m = newReceived(b.r, rec, unread, tried)
		if done {
			m.state = finished
			b.unfinished--
		}
	}
	b.r.batches++
}

// updateCounts updates the counters after a message has changed its state, and settles the record after its
// last message. The caller holds r.mu.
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
		if b.firstDelivery { // otherwise parseAndDeliver may still read messages that an earlier process finished
			r.bufferPool.Put(b.batchBuffers)
		}
	}
	r.wake()
}

// deliverAll delivers the messages, within the in-flight limit. If fetching stops, it leaves the rest for
// Receiver.close to return.
func (b *inBatch) deliverAll() {
	r := b.r
	for {
		r.mu.Lock()
		if b.rec.suspect && b.next > 0 {
			previous := &b.messages[b.next-1]
			r.awaitSolo(r.fetching, previous, func() bool { return previous.state != held })
		}
		if !r.await(func() bool { return r.unsettled() < r.maxInFlight }) {
			r.stoppedSenders[b.from.from] = true
			r.mu.Unlock()
			return
		}
		free := r.maxInFlight - r.unsettled()
		if b.rec.suspect {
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
		if all && b.unfinished == 0 { // an earlier process finished all messages, but crashed before its ack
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

// parseAndDeliver parses the next messages of the batch, and delivers those that are held.
func (b *inBatch) parseAndDeliver(messages []Received) {
	var (
		some [MaxDeliveryBatch]Delivery
		n    int
		it   wire.Item
	)
	for i := range messages {
		m, at := &messages[i], len(b.data)-b.reader.Left()
		b.reader.Next(&it)
		if m.state != held { // no other goroutine has m yet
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

// prepareDelivery fills d with the held message m, whose contents are it. If a process crashed during m's
// last attempt, it queues m as a dead letter instead, and returns false.
func (b *inBatch) prepareDelivery(m *Received, it *wire.Item, d *Delivery) bool {
	r := b.r
	if tries := m.countedAttempts(); r.retryPolicy().exhausted(tries) {
		r.mu.Lock()
		defer r.mu.Unlock()
		m.dead = b.deadLetter(m, tries-1)
		r.queueDeadLetter(m, fmt.Sprintf("the process ended during attempt %d", tries-1))
		return false
	}
	if b.rec.suspect {
		r.storeAttempt(b)
	}
	*d = Delivery{
		Received: m, Attempt: m.attempt, From: b.from.from, Nonce: b.tag.Nonce,
		ID: it.ID, Type: it.Type, Header: it.Header, Data: it.Data,
	}
	return true
}

// item parses m again, from the unmodified copy.
func (b *inBatch) item(m *Received) (it wire.Item) {
	reader := wire.NewFrameReader(b.data[m.offset:])
	reader.Next(&it)
	return it
}

// deadLetter returns the dead letter for m.
func (b *inBatch) deadLetter(m *Received, attempts int) *deadLetter {
	it := b.item(m)
	header := make(nats.Header, len(it.Header)+4)
	maps.Copy(header, it.Header)
	id := wire.Tag{Kind: wire.KindMail, Nonce: b.tag.Nonce, Type: it.Type, ID: it.ID, Secret: b.tag.Secret}
	header[headerDeadID] = []string{string(id.Append([]byte(b.from.written + ".")))}
	header[headerSubject] = []string{b.from.subject}
	return &deadLetter{from: b.from.from, header: header, data: it.Data, attempts: attempts}
}

// inFlight returns how many messages are being handled or stored as dead letters. The caller holds r.mu.
func (b *inBatch) inFlight() (n int) {
	for i := range b.messages {
		if s := b.messages[i].state; s == held || s == parked {
			n++
		}
	}
	return n
}

// retryLoop redelivers the failed messages of batches when their backoff is over.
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
