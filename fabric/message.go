package fabric

import (
	"context"
	"errors"
	"fmt"
	"sync/atomic"
	"time"
	"unsafe"

	"github.com/nats-io/nats.go"

	"github.com/natsfabric/natsfabric/internal/intake"
	"github.com/natsfabric/natsfabric/internal/mail"
	"github.com/natsfabric/natsfabric/internal/wire"
)

// A PID is the name of a process in a fabric.
type PID string

const (
	// Everyone, as a Message's To, addresses all members but the sender.
	Everyone PID = "*"
	// External is the From of a message that a plain NATS client published. As the To of a message or a request, it
	// addresses the plain NATS clients that subscribe to the subject in Topic, such as "orders.lookup". Such a message
	// has the mode Fast, is published by itself, and must fit the server's max_payload. If nobody subscribes, the error
	// is [ErrNoReceiver]. The subject must not begin with "fab.", "$" or "_". A client answers in its usual way.
	External PID = "ext"
)

// MaxType bounds [Message].Type, in bytes.
const MaxType = 16

// A Message is what one process sends another. A received one belongs to its
// receiver, and only Reply and IsRequest may be called on it concurrently.
type Message struct {
	// From is the sender, taken from the subject, never from the content. Set by
	// the receiving node; ignored when sending.
	From PID
	// To is the receiver, or [Everyone]. A received message has To Everyone if it was sent to a
	// topic, or if it is a broadcast of mode Fast that was not sent in parts. Every other broadcast
	// is sent to each receiver separately, and has To that receiver.
	To PID
	// Topic, if not empty, addresses the members that joined this topic. To is then empty
	// or Everyone. See [Node.Publish]. If To is [External], Topic is a plain NATS subject.
	Topic string
	// ID tells the messages of one sender apart. If it is zero in a message to be sent, the
	// node chooses the next one: 1, 2, 3 and so on, in the order of the calls. The node counts
	// sends, broadcasts and requests together, whoever receives them. Messages from
	// [External] have ID 0.
	ID uint64
	// Header is optional. A message with a header costs about twice the CPU. Keys are
	// visible ASCII without ':'. The keys "Status" and "Description", and keys that begin with
	// "Nats-" or "Fab-", are refused, in upper and lower case. A received message has no such keys, even if
	// a server or a plain client has set them, so its Header can be passed on. Line breaks in values arrive as blanks.
	Header nats.Header
	// Type optionally tells the receiver what Data is. The fabric does not look at it. It has
	// at most [MaxType] ASCII letters and digits, and costs nothing.
	Type string
	// Mode says what is promised of a message to be sent. The default is [Config].Mode. A
	// received message has the Mode that it was sent with, with one exception: a message of
	// mode Fast that came in parts has Reliable.
	Mode Mode
	// Ack says when a message of Mode [Acked] is acknowledged.
	Ack   Ack
	large bool // it came in parts: its data counts as memory for such messages, not for the link's window
	// TTL is how long a message of mode Fast may wait for the connection, in the
	// [Config].Offline buffer. The default is Offline.TTL. If TTL is negative, the message
	// does not wait.
	TTL time.Duration
	// Data of a received message belongs to the receiver. The sender must not change it
	// until Send has returned.
	Data []byte

	source *msgSource // nil if the sender awaits nothing and is not a node
}

// A msgSource says where a message came from. It is a struct of its own to keep messages small.
// Messages whose senders await nothing share one source, which does not change.
type msgSource struct {
	nonce string       // of the courier that sent the message; empty if the sender is not a node
	reply *replyState  // nil if the sender awaits nothing
	link  *intake.Link // is told when the program takes the message; nil if the message came on no link
}

// A replyState is the source of a message whose sender awaits an answer or an acknowledgement.
// It also has what the answer needs.
type replyState struct {
	msgSource
	replier *replier
	kind    wire.Kind
	// The address of the answer is built from id, secret and the nonce.
	id     uint64
	secret string
	senderDeadline
	queuedFor time.Duration // from the arrival until the program got the message from Receive; 0 for other messages
	replyTo   string        // the address of the answer if the request is From External
	replied   atomic.Bool
	refused   atomic.Bool    // the inbox refused the message, so it must not be acknowledged as accepted
	received  *mail.Received // of wire.KindMail
	attempt   int            // of received, when this message was handed out
}

// setReplyState notes in m that its sender awaits an answer or an acknowledgement, which a describes.
// nonce is that of the sender's courier.
func (m *Message) setReplyState(nonce string, rs *replyState) {
	rs.msgSource = msgSource{nonce: nonce, reply: rs}
	m.source = &rs.msgSource
}

// replyState returns nil if the sender awaits nothing.
func (m *Message) replyState() *replyState {
	if m.source == nil {
		return nil
	}
	return m.source.reply
}

// link returns the link to tell when the program takes m, or nil if there is none.
func (m *Message) link() *intake.Link {
	if m.source == nil {
		return nil
	}
	return m.source.link
}

// IsRequest reports whether the sender awaits an answer. It returns true for a request, an
// anycast and a query, and false for all other messages, also for the answer to a request.
func (m *Message) IsRequest() bool {
	rs := m.replyState()
	return rs != nil && rs.kind == wire.KindRequest
}

func (m *Message) isMail() bool { rs := m.replyState(); return rs != nil && rs.kind == wire.KindMail }

// Attempt returns how often a message of Mode [Durable] has been handed out, including this time, as far
// as the server can tell: 1 for the first time, more when the message comes again. It is 0 for messages
// of other modes. If a leaving node gave the message back, that counts here, but not for [Mailbox].Attempts.
func (m *Message) Attempt() int {
	if rs := m.replyState(); rs != nil {
		return rs.attempt
	}
	return 0
}

// Epoch identifies the node that sent the message, among all nodes that have had its PID. It has
// nothing to do with the Epoch of a [View]. From, Epoch and ID together name one message, if the
// sender lets the node choose the IDs or never uses an ID twice. Each Join chooses an Epoch at
// random. It stays the same when the node's lease lapses and resumes. Epoch is empty for
// messages From [External], and for answers.
func (m *Message) Epoch() string {
	if m.source == nil {
		return ""
	}
	return m.source.nonce
}

// Reply answers a request. A request can be answered once: afterwards Reply returns [ErrReplied].
// If m is not a request, it returns [ErrNotRequest].
//
// After any other error, the caller may try again: [ErrDisconnected], [ErrClosed], or
// [ErrTooLarge] if m came from [External] and data does not fit the server's max_payload.
//
// Reply does not know whether the requester still waits, and nil does not prove that the
// requester got the answer. Reply checks ctx before it sends anything. After that, ctx only
// limits two waits: for room, if the answer is sent in parts (see [Reliable]), and for the
// connection, while the node drains.
func (m *Message) Reply(ctx context.Context, data []byte) error {
	return m.ReplyMsg(ctx, &Message{Data: data})
}

// ReplyMsg is like [Message.Reply], but also sends the Type of answer. It ignores all fields of
// answer but Type and Data.
func (m *Message) ReplyMsg(ctx context.Context, answer *Message) error {
	if !m.IsRequest() {
		return ErrNotRequest
	}
	if err := wire.CheckType(answer.Type); err != nil {
		return fmt.Errorf("reply to %s: %w", m.From, err)
	}
	return m.replyWithRetry(ctx, wire.KindReply, answer.Type, answer.Data)
}

// ReplyError answers a request with an error, as a handler of [Node.Handle] does when it returns
// one. The requester gets a [*RemoteError]. ReplyError returns the same errors as [Message.Reply].
func (m *Message) ReplyError(ctx context.Context, err error) error {
	if !m.IsRequest() {
		return ErrNotRequest
	}
	code, text := errorText(err)
	return m.replyWithRetry(ctx, wire.KindError, code, text)
}

// Done tells the sender of a message of Mode [Acked] and Ack [Handled] that the message was
// handled or, if err is not nil, that it was not, and why. [Node.Handle] calls Done by itself.
// Programs that receive messages in another way must call it.
//
// For a message of Mode [Durable], Done with a nil err says that the message need not be
// delivered again. With an error, the message is delivered again after [Mailbox].Backoff. If
// this was its last attempt, it becomes a dead letter instead, with err as the reason. A process
// that does not call Done gets no more mail once it has [Mailbox].InFlight such messages.
//
// For other messages, Done does nothing and returns nil. A second call for the same message
// returns [ErrReplied].
func (m *Message) Done(ctx context.Context, err error) error {
	switch rs := m.replyState(); {
	case m.isMail():
		return m.doneMail(ctx, err)
	case rs == nil || rs.kind != wire.KindHandle:
		return nil
	case err != nil:
		code, text := errorText(err)
		return m.replyWithRetry(ctx, wire.KindError, code, text)
	}
	return m.replyWithRetry(ctx, wire.KindAck, "", nil)
}

// doneMail is [Message.Done] for a durable message.
func (m *Message) doneMail(ctx context.Context, err error) error {
	if ctx.Err() != nil {
		return fmt.Errorf("done with mail from %s: %w", m.From, context.Cause(ctx))
	}
	rs := m.replyState()
	if !rs.replied.CompareAndSwap(false, true) {
		return ErrReplied
	}
	if err := rs.received.Done(err); err != nil {
		return fmt.Errorf("done with mail from %s: %w", m.From, err)
	}
	return nil
}

// returnMail lets the server deliver a durable message again. The delivery that is given back does not count as
// an attempt.
func (m *Message) returnMail() {
	if rs := m.replyState(); rs.replied.CompareAndSwap(false, true) {
		rs.received.GiveBack()
	}
}

// target names the receiver or the topic of m.
func (m *Message) target() string {
	switch {
	case m.Topic != "" && m.To == External:
		return "subject " + m.Topic
	case m.Topic != "":
		return "topic " + m.Topic
	}
	return string(m.To)
}

// replyWithRetry is like reply, but waits for the connection while the node drains.
func (m *Message) replyWithRetry(ctx context.Context, k wire.Kind, typ string, data []byte) error {
	for r := m.replyState().replier; ; {
		err := m.reply(ctx, k, typ, data)
		if !errors.Is(err, ErrDisconnected) || !r.draining.started.Load() || r.poll(ctx, r.nc.IsConnected) != nil {
			return err
		}
	}
}

func (m *Message) reply(ctx context.Context, k wire.Kind, typ string, data []byte) error {
	if ctx.Err() != nil {
		return fmt.Errorf("reply to %s: %w", m.From, context.Cause(ctx))
	}
	rs := m.replyState()
	if !rs.replied.CompareAndSwap(false, true) {
		return ErrReplied
	}
	if err := rs.replier.send(ctx, m, k, typ, data); err != nil {
		rs.replied.Store(false)
		return fmt.Errorf("reply to %s: %w", m.From, err)
	}
	if rs.queuedFor > 0 {
		rs.replier.latency.record(rs.deadline.Add(rs.queuedFor - rs.timeout))
	}
	return nil
}

// size is the length of the data and the header of a message.
func (m *Message) size() int64 { return int64(len(m.Data) + wire.TextLen(m.Header)) }

// footprint is what a message counts for in [Inbox].Bytes.
func (m *Message) footprint() int64 { return m.size() + int64(unsafe.Sizeof(*m)) }

// An Undeliverable is a message that has no receiver. It is the error that
// [Node.Flush] joins, and the argument of [Config].OnUndeliverable.
type Undeliverable struct {
	To PID
	// ID is the ID of the message, or 0 if only the receiver is known.
	ID uint64
	// Err is a [PermissionError], or wraps [ErrNoPeer], [ErrNoReceiver], [ErrUnreachable], [ErrInboxFull],
	// [ErrTooLarge], [ErrNotUnderstood] or [ErrDisconnected] (the message waited too long in
	// the Offline buffer). If the message was sent in mode Reliable and may have arrived, Err
	// also wraps [ErrUnknownOutcome]. In an Undeliverable that SendMsg or Gather returns, Err
	// is the error for that receiver.
	Err error
}

// Error names the receiver and the message.
func (u Undeliverable) Error() string {
	return fmt.Sprintf("message %d to %s: %v", u.ID, u.To, u.Err)
}

// Unwrap returns u.Err.
func (u Undeliverable) Unwrap() error { return u.Err }
