package fabric

import (
	"strconv"

	"github.com/natsfabric/natsfabric/internal/wire"
)

// A Mode says what the fabric promises for a message. So it also decides what sending the
// message costs, and what it means when [Node.SendMsg] returns nil. The zero Mode, in a
// [Message], stands for [Config].Mode.
type Mode uint8

const (
	// Fast is the default. When the call returns, the message was handed to the connection. It
	// arrives at most once. The sender only hears of failures: [Node.Flush] and
	// Config.OnUndeliverable report messages that found no receiver, or a full inbox.
	Fast Mode = 1 + iota
	// Acked: when the call returns, the receiver has accepted or handled the message, as
	// [Message].Ack says. The message arrives at most once. If no answer comes in time, the error
	// wraps [ErrUnknownOutcome]: the message may have arrived. Each call takes a round trip, but
	// several goroutines may send at the same time.
	Acked
	// Reliable: when the call returns, the message is on its way, and may arrive much later. It
	// goes over a link that delivers each message once and in the order of the calls, also when
	// connections break and servers restart, as long as both processes live. If the receiver does
	// not keep up, the call waits for it until ctx ends. If the receiver has left, failed or
	// started anew, messages that can no longer arrive are reported as in mode Fast. Those that had
	// arrived in its inbox are not: if you must know that they were handled, use Acked or Durable. Messages are
	// also reported if the sender alone was cut off for more than ten minutes: by then, the receiver
	// may have forgotten the link. The error of a message that may have arrived wraps
	// [ErrUnknownOutcome]. [Node.Flush] waits until all messages have arrived.
	//
	// A request, or a message of mode Fast or Acked, is sent over the same link, in parts, if it
	// is larger than 256 KiB or than three quarters of the server's max_payload. It keeps its
	// place in the order of the Reliable messages, but without a connection it fails with
	// [ErrDisconnected]. On a fast link, parts grow up to max_payload while nothing else waits. Answers of that size are sent in parts over a link of their own.
	//
	// Some messages are never sent in parts: those of mode Durable, those to topics and to
	// services, requests of Gather, and answers to [External]. If one of them does not fit the
	// server's max_payload, the error is [ErrTooLarge].
	Reliable
	// Durable: when the call returns, the fabric's mail stream has stored the message. The
	// receiver may be down, or may never have joined. The process that holds the PID and has a
	// [Config].Mailbox receives the message at least once, and again until [Message.Done] says
	// that it was handled.
	//
	// If no answer comes in time, the error wraps [ErrUnknownOutcome]. The caller can then send
	// the message again under the same ID, if it chose the ID itself. All messages that one node
	// sends to one process under the same chosen ID count as one, which is not delivered again
	// once it was handled. But if the message became a dead letter, it can be delivered again
	// under that ID from two minutes after it was stored.
	Durable
)

// String returns the mode's name, lower case.
func (m Mode) String() string {
	switch m {
	case 0:
		return "default"
	case Fast:
		return "fast"
	case Acked:
		return "acked"
	case Reliable:
		return "reliable"
	case Durable:
		return "durable"
	}
	return "mode " + strconv.Itoa(int(m))
}

// known reports whether a message can have the mode.
func (m Mode) known() bool { return m <= Durable }

// modeOf is the mode of a message that came as kind k.
func modeOf(k wire.Kind) Mode {
	if k == wire.KindAccept || k == wire.KindHandle {
		return Acked
	}
	return Fast
}

// An Ack says when the sender of a message of Mode [Acked] is told that it arrived.
type Ack uint8

const (
	// Accepted: the message is in the receiver's inbox. This is the default.
	Accepted Ack = iota
	// Handled: the receiver's handler returned, or its program called
	// [Message.Done]. The handler's error comes back as a [*RemoteError].
	Handled
)

// String returns the name, lower case.
func (a Ack) String() string {
	switch a {
	case Accepted:
		return "accepted"
	case Handled:
		return "handled"
	}
	return "ack " + strconv.Itoa(int(a))
}
