package fabric

import (
	"encoding/binary"
	"fmt"
	"maps"
	"strings"
	"sync/atomic"
	"time"

	"github.com/natsfabric/natsfabric/internal/call"
	"github.com/natsfabric/natsfabric/internal/mail"
	"github.com/natsfabric/natsfabric/internal/publish"
	"github.com/natsfabric/natsfabric/internal/wire"
)

// outcomes finds out what became of what the node has sent, and tells whoever waits for that: a call, a query, a
// link, Flush or OnUndeliverable. Only processed blocks.
type outcomes struct {
	*home
	out     *publish.Publisher
	mail    *mail.Sender
	mailbox *mail.Receiver // nil if the node has none

	calls     *call.Table // requests and messages to be acknowledged
	queries   queries
	flushes   *call.Table
	clerk     clerk
	refusals  seldom        // of answers
	markerIDs atomic.Uint64 // of flushes
}

// answered handles what another process, or this one, published to a reply subject of this
// node. It returns false if the wire protocol does not allow such a message. An answer that
// comes too late, when nobody waits for it any more, is allowed.
func (o *outcomes) answered(from PID, t wire.Tag, data []byte) bool {
	switch t.Kind {
	case wire.KindReply, wire.KindAck, wire.KindError, wire.KindFull:
		if from == wire.Nobody {
			return false
		}
		o.heard(t, call.Result{Kind: t.Kind, From: string(from), Type: t.Type, Data: data})
		return true
	case wire.KindFrame:
		return from != wire.Nobody && o.answeredAll(from, t, data)
	case wire.KindState, wire.KindNoLink:
		return o.out.HandleLinkState(string(from), t, data)
	case wire.KindMail:
		o.mail.Acknowledged(string(from), t, call.Result{Kind: t.Kind, Data: data})
		return true
	case wire.KindNack:
		return o.nacked(from, t, data)
	}
	return false
}

// answeredAll calls answered for each answer in a frame. It returns false if the frame is not valid.
func (o *outcomes) answeredAll(from PID, t wire.Tag, frame []byte) bool {
	r := wire.NewFrameReader(frame)
	for it := (wire.Item{}); r.Next(&it); {
		if !t.Kind.MayContain(&it, wire.ClassReply) {
			return false
		}
		o.answered(from, wire.Tag{Kind: it.Kind, Nonce: t.Nonce, Type: it.Type, ID: it.ID, Secret: it.Secret}, it.Data)
	}
	return !r.Bad
}

// heard gives the answer a to the call or query that the tag t names, if that still waits.
func (o *outcomes) heard(t wire.Tag, a call.Result) {
	if !o.calls.Complete(t, a.From, a) {
		o.queries.heard(t, a)
	}
}

// bounced handles the server's 503 to a message of this node that awaits an answer.
func (o *outcomes) bounced(to PID, t wire.Tag) {
	switch {
	case t.Kind == wire.KindLinked, t.Kind == wire.KindLink, t.Kind == wire.KindPart, t.Kind == wire.KindProbe:
		o.out.HandleBounce(string(to), t)
	case t.Kind == wire.KindFrame && to != wire.Nobody:
		o.calls.FailFrame(t.Secret, string(to), call.ErrBounced)
	case t.Kind.AwaitsReply():
		if !o.calls.Complete(t, string(to), call.Result{Err: call.ErrBounced}) && to == wire.Nobody {
			o.queries.end(t, call.ErrBounced)
		}
	case t.Kind == wire.KindMail:
		o.mail.Acknowledged(string(to), t, call.Result{Err: call.ErrBounced})
	}
}

// failed is called for a message that was accepted, but then was not sent or not acknowledged. It tells
// the call that waits for the outcome. If there is none, it logs the error of an answer, and gives any
// other error to the clerk. failed does not block.
func (o *outcomes) failed(f publish.Failure) {
	t := wire.Tag{ID: f.ID, Secret: f.Secret}
	switch {
	case f.Kind == wire.KindFlush:
		o.flushes.Complete(t, f.To, call.Result{Err: f.Err})
	case f.Kind == wire.KindFrame:
		o.calls.FailFrame(f.Secret, f.To, f.Err)
	case f.Kind.AwaitsReply():
		if !o.calls.Complete(t, f.To, call.Result{Err: f.Err}) {
			o.queries.end(t, f.Err)
		}
	case f.Kind.IsReply():
		o.log.Warn("answer not sent", "pid", o.cfg.pid, "to", f.To, "id", f.ID, "err", f.Err)
	default:
		o.clerk.add(entry{to: PID(f.To), id: f.ID, err: f.Err})
	}
}

// nacked notes what a receiver's nack says. It reports whether the nack is well formed.
func (o *outcomes) nacked(from PID, t wire.Tag, data []byte) bool {
	err := refusalOf(t.Type)
	o.clerk.add(entry{to: from, id: t.ID, err: err})
	for n := 1; len(data) > 0; n++ {
		id, size := binary.Uvarint(data)
		if size <= 0 || n >= maxNackIDs {
			return false
		}
		data = data[size:]
		o.clerk.add(entry{to: from, id: id, err: err})
	}
	return true
}

// errBroken is the error of a flush whose marker was lost with its connection.
var errBroken = fmt.Errorf("%w: some of what was sent before the connection broke may be lost: %w", ErrUnknownOutcome, ErrDisconnected)

// reconnected is called when the connection has been made anew.
func (o *outcomes) reconnected() {
	o.flushes.Fail(string(o.cfg.pid), "", errBroken)
	o.out.Reconnected()
}

// denied is called when the server's permissions forbid op, which is "publish" or
// "subscribe", on subject. Calls that wait for an answer to a message published there fail
// with a [PermissionError], and so do links and streams. The server reports each publish by itself. If those calls
// and links do not explain a report, the publish was a send, and denied tells of it as undeliverable.
func (o *outcomes) denied(op, subject string) {
	if op != "publish" {
		return
	}
	if to, from, ok := o.subj.ParseMail(subject); ok && from == string(o.cfg.pid) {
		o.mail.Denied(to, &PermissionError{Op: op, Subject: subject})
		return
	}
	if o.mailbox != nil && o.mailbox.Denied(subject) {
		return
	}
	if mark := o.subj.Mark("*"); strings.HasPrefix(subject, mark) {
		o.flushes.Fail(string(o.cfg.pid), "", &PermissionError{Op: op, Subject: mark + ">"})
		return
	}
	err := &PermissionError{Op: op, Subject: subject}
	told := o.out.HandleDenial(subject, err)
	to, service, ok := o.subj.Target(subject)
	if !ok {
		o.unanswered(subject)
		return
	}
	told += o.calls.Fail(to, service, err) + o.queries.fail(subject, err)
	if !o.clerk.explained(subject, told, time.Now()) && to != wire.Nobody {
		o.clerk.add(entry{to: PID(to), err: err})
	}
}

// unanswered logs that the server's permissions do not let this node publish to subject, if the node publishes answers
// there. No call returns that error, and the processes that await the answers wait in vain.
func (o *outcomes) unanswered(subject string) {
	err := &PermissionError{Op: "publish"}
	switch {
	case strings.HasPrefix(subject, o.subj.Prefix+wire.ClassReply):
		err.Subject = o.subj.Reply("*", string(o.cfg.pid)) + ">"
	case wire.IsInboxAddress(subject):
		err.Subject = wire.InboxPrefix + ">"
	default:
		return
	}
	o.refusals.again(func() {
		o.log.Warn("the server refuses answers of this process: those who asked do not get them", "pid", o.cfg.pid, "err", err)
	})
}

// dueDenials says how many reports of a subject are still to come for publishes whose senders were told already.
type dueDenials struct {
	n     int
	until time.Time
}

// denialsWithin bounds the time between the server's first report about a subject and the last. If the connection
// breaks, some of the reports never come.
const denialsWithin = 5 * time.Second

// explained takes in the server's report that it refused a publish to subject. told is how many publishes to subject
// have just failed with an error that their senders get. explained returns false if the sender of the reported publish
// gets no error.
func (k *clerk) explained(subject string, told int, now time.Time) bool {
	k.mu.Lock()
	defer k.mu.Unlock()
	maps.DeleteFunc(k.due, func(_ string, due dueDenials) bool { return !now.Before(due.until) })
	n := k.due[subject].n + told
	if n <= 0 {
		return false
	}
	if k.due == nil {
		k.due = make(map[string]dueDenials)
	}
	if n--; n == 0 {
		delete(k.due, subject)
	} else {
		k.due[subject] = dueDenials{n, now.Add(denialsWithin)}
	}
	return true
}
