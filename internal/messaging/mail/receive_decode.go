package mail

import (
	"fmt"
	"maps"
	"net/url"
	"strings"
	"time"

	"github.com/nats-io/nats.go"

	"github.com/natsfabric/natsfabric/internal/names"
	"github.com/natsfabric/natsfabric/internal/protocol/wire"
)

// receiveRecord queues a record from the stream for delivery. It blocks while the queue is full.
func (r *Receiver) receiveRecord(m *nats.Msg) {
	if d, ok := r.acceptRecord(m); ok {
		r.enqueue(d)
	}
}

// acceptRecord decodes and tracks a record from the stream. It returns false if there is nothing to
// deliver.
func (r *Receiver) acceptRecord(m *nats.Msg) (d Delivery, ok bool) {
	meta, err := m.Metadata()
	if err != nil || !r.Store.Delivered(meta, r.Box) {
		r.invalid.Add(1) // it is not from the stream
		r.Logger.Debug("invalid mail dropped", "pid", r.PID, "subject", m.Subject[:min(len(m.Subject), 256)])
		return d, false
	}
	d, id, reason := r.decode(m)
	if id == "" { // include the time, because a recreated stream reuses sequences
		id = fmt.Sprintf("#%d.%d", meta.Sequence.Stream, meta.Timestamp.UnixNano())
	}
	var past pastAttempts
	if meta.NumDelivered > 1 && !r.hasReceived(meta.Sequence.Stream, id) {
		past = r.inheritAttempts(meta, d.batch)
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	rec := r.trackRecord(m, meta, id, d.batch, past)
	if rec == nil || r.ctx.Err() != nil { // close returns rec to the server
		return d, false
	}
	if rec.batch != nil {
		return d, true
	}
	single := &rec.single
	if reason != "" || r.retryPolicy().isLast(single.countedAttempts()) {
		single.dead = newDeadLetter(r.Subjects, m, single.countedAttempts(), reason)
	}
	if reason == "" && r.retryPolicy().exhausted(single.countedAttempts()) {
		reason = fmt.Sprintf("the process ended during attempt %d", single.countedAttempts()-1)
		single.dead.attempts--
	}
	if reason != "" {
		r.queueDeadLetter(single, reason)
		return d, false
	}
	d.Received, d.Attempt = single, single.attempt
	return d, true
}

// hasReceived reports whether this process has the record with that sequence and ID, or has
// finished it recently.
func (r *Receiver) hasReceived(seq uint64, key string) bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.records[seq] != nil || r.seen.has(key)
}

// trackRecord marks the record of m as held by this process, and returns it. It returns nil if m must not
// be delivered, because this process already has it, has finished it, or is closing. It then sends the ack
// or nak that the server needs.
//
// batch is nil unless m is a batch. past applies if m is new to this process. The caller holds
// r.mu.
func (r *Receiver) trackRecord(m *nats.Msg, meta *nats.MsgMetadata, key string, batch *inBatch, past pastAttempts) *record {
	if r.closed {
		r.ack(m.Reply, nakAfter(redeliveryDelay))
		return nil
	}
	seq, delivered := meta.Sequence.Stream, int(meta.NumDelivered)
	rec := r.records[seq]
	if rec != nil && !rec.stored.Equal(meta.Timestamp) {
		r.forget(rec) // the stream was recreated, and has reached the same sequence
		rec = nil
	}
	switch {
	case rec == nil && !r.seen.add(key) && !r.isResentDeadLetter(key, seq):
		r.duplicates.Add(1)
		r.ack(m.Reply, ackDone)
		return nil
	case rec == nil:
		rec = &record{seq: seq, key: key, delivered: delivered, stored: meta.Timestamp, suspect: past.crashed}
		rec.crashedAgain = past.stored.Running
		r.records[seq] = rec
		if batch != nil {
			batch.initMessages(rec, past)
		} else {
			rec.single = newReceived(r, rec, held, past.ofSingle())
		}
	case !rec.awaitsRedelivery(): // a redelivery of a record that this process still has
		rec.ackSubject, rec.delivered = m.Reply, delivered
		return nil
	case time.Until(rec.single.due) > redeliveryDelay: // the redelivery was sent before the failure, or the server missed the nak
		rec.delivered = delivered
		r.ack(m.Reply, nakAfter(time.Until(rec.single.due)))
		return nil
	default:
		r.seen.add(key)
		rec.single.attempt++
		rec.single.state = held
	}
	rec.ackSubject, rec.delivered = m.Reply, delivered
	r.setBusy(rec, true)
	return rec
}

// isResentDeadLetter reports whether the message with the ID key became a dead letter earlier, and has been
// published again under another sequence. It is no duplicate then, because an operator wants it handled.
// The caller holds r.mu.
func (r *Receiver) isResentDeadLetter(key string, seq uint64) bool {
	place, dead := r.deadLetterSeqs[key]
	if !dead || place == seq {
		return false
	}
	delete(r.deadLetterSeqs, key)
	return true
}

// decode parses a message of the stream. If the message is invalid, reason says why.
func (r *Receiver) decode(m *nats.Msg) (d Delivery, id, reason string) {
	defer func() {
		if reason != "" {
			r.invalid.Add(1)
		}
	}()
	w := r.lastOrigin.Load()
	if w == nil || w.subject != m.Subject {
		_, from, ok := r.Subjects.ParseMail(m.Subject)
		if !ok {
			return d, "", "the sender in the subject is no PID"
		}
		w = &origin{subject: m.Subject, from: from, written: names.WritePID(from)}
		r.lastOrigin.Store(w)
	}
	h := m.Header
	if wire.MadeByServer(h) {
		return d, "", "it was made by the server"
	}
	d = Delivery{From: w.from, Header: userHeader(h), Data: m.Data}
	if w.from == wire.External {
		return d, "", ""
	}
	ids := h[wire.HeaderID]
	if len(ids) != 1 {
		return d, "", "it has no id"
	}
	rest, ok := strings.CutPrefix(ids[0], w.written+".")
	t, tagged := wire.ParseTag(rest)
	if ok && tagged && t.Kind == wire.KindFrame {
		d.batch = r.openBatch(w, t, m.Data)
		if d.batch == nil {
			return d, "", "its frame is damaged"
		}
		return d, ids[0], ""
	}
	if !ok || !tagged || t.Kind != wire.KindMail {
		return d, "", "its id is not of its sender"
	}
	d.ID = t.ID
	d.Type = t.Type
	d.Nonce = t.Nonce
	return d, ids[0], ""
}

// An origin caches the sender that a subject names, and its PID in subject form.
type origin struct{ subject, from, written string }

// renamedTraceHeader is what servers before 2.15 rename the header "traceparent" to when they store a
// message that they trace themselves.
const renamedTraceHeader = "Xraceparent"

// userHeader returns the headers that the sending program set, or nil if there are none.
func userHeader(h nats.Header) nats.Header {
	if _, ok := h[wire.HeaderID]; ok && len(h) == 1 {
		return nil
	}
	var out nats.Header
	for key, values := range h {
		if wire.BadKey(key) != "" {
			continue
		}
		if key == renamedTraceHeader {
			key = "traceparent"
		}
		if out == nil {
			out = make(nats.Header, len(h))
		}
		out[key] = values
	}
	if text := h.Get(headerEscaped); text != "" {
		escaped, _ := url.ParseQuery(text) // keeps the well-formed part
		if out == nil {
			out = nats.Header{}
		}
		maps.Copy(out, wire.UserHeader(nats.Header(escaped)))
	}
	return out
}
