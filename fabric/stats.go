package fabric

import (
	"time"

	"github.com/natsfabric/natsfabric/internal/wire"
)

// Stats counts the messages of a node since it joined. The counters are read one
// by one, not at one moment.
type Stats struct {
	// Sent counts the messages that were handed to the connection, or to the node's own inbox:
	// sends, broadcasts and requests, but not answers. A message to a topic, a query and a
	// broadcast of mode Fast count once; other broadcasts count once for each receiver.
	Sent uint64
	// Received counts the messages that were taken into the inbox, or into the queue of a
	// service. Some of them may have been refused or dropped later.
	Received uint64
	// Undeliverable counts the sends that were found to have no receiver. It does not count
	// requests, because their callers got the error.
	Undeliverable uint64
	// Rejected counts the messages that were delivered to the node and refused. A message is
	// refused if the inbox or the queue of a service is full, if it is larger than the inbox, or
	// if the service or the node is about to stop. The node tells its sender. An answer to a
	// query is refused if too many answers wait to be read. The node then tells the caller of
	// the query, but not if the answer is from a process outside the view.
	Rejected uint64
	// Dropped counts the messages that were delivered to the node and dropped, either by the
	// inbox's policy, or by nats.go because the node did not take them in time. nats.go does
	// that only on a busy machine, on a [Config].Conn or a websocket.
	Dropped uint64
	// Expired counts the requests, and the messages whose handling was to be acknowledged, that
	// waited for so long that their senders would have given up before the handler was done.
	Expired uint64
	// Invalid counts the messages that were dropped because no process of a fabric sends such
	// messages: they had no valid tag, were forged, or were made by JetStream.
	Invalid uint64
	// Repeated counts the messages that came again on a link ([Reliable]), and were dropped.
	// Their senders had sent them again although they had arrived.
	Repeated uint64
	// Stray counts the messages that were dropped because they came on a link that the node does
	// not know. A process that had the PID before may have known the link. The sender finds out.
	Stray uint64
	// Waiting is how many messages are in the inbox and in the queues of services at the
	// moment.
	Waiting int
	// Assembling is the memory, in bytes, that is reserved at the moment for messages in
	// parts: those that are still arriving, and those that wait to be received.
	Assembling int
	// Parked counts the durable messages to this node that became dead letters.
	Parked uint64
	// Redelivered counts the durable messages that came again after they had been
	// handled. The program did not get them again.
	Redelivered uint64
}

// Stats returns the counts so far. They stay readable when the node has closed.
func (n *Node) Stats() Stats { return n.transport.stats() }

// Transferred shows the progress of what takes long on a narrow link. sent is how many bytes the receivers have
// acknowledged of this node's streams, messages in parts and messages of mode [Reliable]. answers is about how many bytes
// have come of large answers to this node. Both count since the node joined.
func (n *Node) Transferred() (sent, answers int64) {
	return n.transport.out.Acknowledged(), n.transport.inbound.replyBytes.Load()
}

func (tp *transport) stats() Stats {
	s := Stats{
		Sent:          tp.outbound.sent.Load(),
		Undeliverable: tp.outcomes.bounces.count.Load(),
		Expired:       tp.handlers.expired.Load(),
		Invalid:       tp.inbound.invalid.Load(),
		Repeated:      tp.inbound.duplicates.Load(),
		Stray:         tp.inbound.stray.Load(),
	}
	s.Sent += tp.mail.Sent()
	if tp.mailbox != nil {
		parked, repeated, invalid := tp.mailbox.Counts()
		s.Parked, s.Redelivered = parked, repeated
		s.Invalid += invalid
	}
	tp.inbound.inbox.stats(&s)
	s.Assembling = int(tp.links.intake.Reserved())
	tp.services.stats(&s)
	s.Rejected += tp.outcomes.queries.refused.Load()
	s.Dropped += tp.scope.Dropped()
	return s
}

// vitals returns the node's answer to the question how it is.
func (tp *transport) vitals() wire.Vitals {
	s := tp.stats()
	box := tp.inbound.inbox
	left := time.Duration(0)
	if tp.cfg.leaseLeft != nil {
		left = tp.cfg.leaseLeft()
	}
	v := wire.Vitals{
		Waiting: uint64(s.Waiting), Limit: uint64(box.maxMsgs), Bytes: uint64(max(box.usedBytes(), 0)), LimitBytes: uint64(box.maxBytes),
		Sent: s.Sent, Received: s.Received, Rejected: s.Rejected, Dropped: s.Dropped, Expired: s.Expired, Undeliverable: s.Undeliverable,
		Links: uint64(len(tp.out.Links())), Lease: uint64(tp.cfg.lease.Milliseconds()), Left: uint64(left.Milliseconds()), Version: release(),
	}
	if tp.cfg.leaseTrouble != nil {
		v.Trouble = uint8(tp.cfg.leaseTrouble())
	}
	return v
}
