package mail

import (
	"fmt"
	"strings"
	"time"

	"github.com/nats-io/nats.go"

	"github.com/natsfabric/natsfabric/internal/token"
	"github.com/natsfabric/natsfabric/internal/wire"
)

// receiveRecord takes a message from the stream, and has it handed out. It waits while too many bytes wait for that.
func (r *Receiver) receiveRecord(m *nats.Msg) {
	if d, ok := r.acceptRecord(m); ok {
		r.enqueue(d)
	}
}

// acceptRecord takes a record from the stream, and returns what is to be handed out, if anything is.
func (r *Receiver) acceptRecord(m *nats.Msg) (d Delivery, ok bool) {
	meta, err := m.Metadata()
	if err != nil || !r.Store.Delivered(meta, r.Box) {
		r.invalid.Add(1) // it is not from the stream
		r.Logger.Debug("invalid mail dropped", "pid", r.PID, "subject", m.Subject[:min(len(m.Subject), 256)])
		return d, false
	}
	d, id, reason := r.decode(m)
	if id == "" { // the time is there because a stream that was made anew uses numbers again
		id = fmt.Sprintf("#%d.%d", meta.Sequence.Stream, meta.Timestamp.UnixNano())
	}
	var s uncounted
	if meta.NumDelivered > 1 && !r.tracksSeq(meta.Sequence.Stream) {
		s = r.uncountedOf(meta)
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	rec := r.trackRecord(m, meta, id, d.batch, s)
	if rec == nil || r.ctx.Err() != nil { // close gives rec back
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

// tracksSeq reports whether the record at a place in the stream was delivered to this process and is not settled.
func (r *Receiver) tracksSeq(seq uint64) bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.records[seq] != nil
}

// trackRecord returns the record of m, and notes that this process holds it. It returns nil if m is not to be handed out,
// because this process has the record already, is done with it, or is ending. recordOf then tells the server so, if the
// server has to know. batch is nil unless m is one. s is what the process before has stored about m. The caller holds
// r.mu.
func (r *Receiver) trackRecord(m *nats.Msg, meta *nats.MsgMetadata, key string, batch *inBatch, s uncounted) *record {
	if r.closed {
		r.ack(m.Reply, nakAfter(redeliveryDelay))
		return nil
	}
	seq, delivered := meta.Sequence.Stream, int(meta.NumDelivered)
	rec := r.records[seq]
	if rec != nil && !rec.stored.Equal(meta.Timestamp) {
		r.forget(rec) // the stream was lost, and the new one has come to the same number
		rec = nil
	}
	switch {
	case rec == nil && !r.seen.add(key) && !r.isResentDeadLetter(key, seq):
		r.duplicates.Add(1)
		r.ack(m.Reply, ackDone)
		return nil
	case rec == nil:
		rec = &record{seq: seq, key: key, delivered: delivered, stored: meta.Timestamp}
		r.records[seq] = rec
		if batch != nil {
			batch.initMessages(rec, s)
		} else {
			rec.single = Received{r: r, rec: rec, state: held, attempt: delivered, uncounted: s.N}
		}
	case !rec.awaitsRedelivery(): // the server delivers it again although this process still has it
		rec.ackSubject, rec.delivered = m.Reply, delivered
		return nil
	case time.Until(rec.single.due) > redeliveryDelay: // it was delivered before it failed, or the server missed Done's answer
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

// isResentDeadLetter reports whether the message at a place in the stream became a dead letter earlier, and was
// sent anew. A person who sends a dead letter anew wants it to be handled. The caller holds r.mu.
func (r *Receiver) isResentDeadLetter(key string, seq uint64) bool {
	place, dead := r.deadLetterSeqs[key]
	if !dead || place == seq {
		return false
	}
	delete(r.deadLetterSeqs, key)
	return true
}

// decode parses a message of the stream. If the message cannot come from a process of a fabric, reason says
// why.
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
		w = &origin{subject: m.Subject, from: from, written: token.WritePID(from)}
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
		if d.batch = r.openBatch(w, t, m.Data); d.batch == nil {
			return d, "", "its frame is damaged"
		}
		return d, ids[0], ""
	}
	if !ok || !tagged || t.Kind != wire.KindMail {
		return d, "", "its id is not of its sender"
	}
	d.ID, d.Type, d.Nonce = t.ID, t.Type, t.Nonce
	return d, ids[0], ""
}

// An origin is the sender that a subject names, and its PID as it is written.
type origin struct{ subject, from, written string }

// renamedTraceHeader is the name that servers before 2.15 give to the header "traceparent" when they store a message
// that they trace themselves.
const renamedTraceHeader = "Xraceparent"

// userHeader returns the part of a stored header that the sender's caller chose, nil if there is none.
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
	return out
}
