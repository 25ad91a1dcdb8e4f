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
	*memory
	next  int  // the first message that was never handed out
	held  int  // messages that the program has
	left  int  // messages that are not finished
	first bool // no process had the batch before
	// suspect says that a process ended while it had the batch, without giving it back. One of the messages may
	// be the reason. So they are handed out one at a time, and only the one that a process has when it ends
	// loses an attempt.
	suspect bool
}

// memory is the part of an inBatch that is used again.
type memory struct {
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
		b.left++
	}
	if reader.Bad || b.left == 0 {
		return nil
	}
	return b
}

// admit makes the messages of rec. s is what the process before has stored about them. The caller holds r.mu.
func (b *inBatch) admit(rec *record, s spared) {
	b.rec, rec.batch = rec, b
	var used bool
	if b.memory, used = b.r.memories.Get().(*memory); !used {
		b.memory = new(memory)
	}
	b.data = append(b.data[:0], b.reader.Rest()...)
	b.messages = slices.Grow(b.messages[:0], b.left)[:b.left]
	b.first, b.suspect = rec.delivered == 1, rec.delivered-s.N > 1
	for i := range b.messages {
		m := &b.messages[i]
		tried, done := s.tried(i)
		tries := tried + rec.delivered - s.N
		attempt := max(rec.delivered, tries)
		*m = Received{r: b.r, rec: rec, state: unread, attempt: attempt, spared: attempt - tries}
		if done {
			m.state = finished
			b.left--
		}
	}
	b.r.batches++
}

// changed keeps the counts when a message has changed its state. The caller holds r.mu.
func (b *inBatch) changed(before, now state) {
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
		b.left--
		r.batched--
	}
	if b.held == 0 && b.next == len(b.messages) {
		r.setBusy(b.rec, false)
	}
	if b.left == 0 && r.has(b.rec) {
		r.settle(b.rec)
		if b.first { // if not, messages that were done before may follow, and read looks at them
			r.memories.Put(b.memory)
		}
	}
	r.wake()
}

// hand hands out the messages. It waits while as many messages as may be in flight are not done. When the fetching
// ends, the rest stays, and close gives it back.
func (b *inBatch) hand() {
	r := b.r
	for {
		r.mu.Lock()
		if !r.await(func() bool { return r.unsettled() < r.inFlight && (!b.suspect || b.held == 0) }) {
			r.mu.Unlock()
			return
		}
		room := r.inFlight - r.unsettled()
		if b.suspect {
			room = 1
		}
		from := b.next
		for ; room > 0 && b.next < len(b.messages); b.next++ {
			if m := &b.messages[b.next]; m.state == unread {
				m.become(held)
				room--
			}
		}
		some, all := b.messages[from:b.next], b.next == len(b.messages)
		if all && b.left == 0 { // an earlier process was done with all messages, and ended before it acknowledged them
			r.settle(b.rec)
		} else if all && b.held == 0 {
			r.setBusy(b.rec, false)
		}
		r.mu.Unlock()
		b.read(some)
		if all {
			return
		}
	}
}

// read reads the next messages, and hands out those that are held.
func (b *inBatch) read(messages []Received) {
	var (
		some [AtOnce]Delivery
		n    int
		it   wire.Item
	)
	for i := range messages {
		m, at := &messages[i], len(b.data)-b.reader.Left()
		if b.reader.Next(&it); m.state != held { // nobody else has m yet
			continue
		}
		m.at = at
		if !b.ready(m, &it, &some[n]) {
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

// ready makes a delivery of m, which is held, with the contents it. If a process ended during the last attempt, ready
// makes m a dead letter instead, and returns false.
func (b *inBatch) ready(m *Received, it *wire.Item, d *Delivery) bool {
	r := b.r
	if tries := m.tries(); r.attempts().spent(tries) {
		r.mu.Lock()
		defer r.mu.Unlock()
		m.dead = b.deadLetter(m, tries-1)
		r.parkLocked(m, fmt.Sprintf("the process ended during attempt %d", tries-1))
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
	reader := wire.NewFrameReader(b.data[m.at:])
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

// inHand returns how many messages were handed out and neither are done nor have failed. The caller holds r.mu.
func (b *inBatch) inHand() (n int) {
	for i := range b.messages {
		if s := b.messages[i].state; s == held || s == parked {
			n++
		}
	}
	return n
}

// retry hands out the messages of batches again that have failed, each when it is due.
func (r *Receiver) retry() {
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
			m.become(held)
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
			if m.rec.batch.ready(m, &it, &d[0]) {
				r.Deliver(d[:])
			}
		}
	}
}
