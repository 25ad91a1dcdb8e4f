// Package window implements the sequencing and flow control of a link, which carries numbered messages from
// one process to another. The network may lose and duplicate messages, and may reorder them across a
// reconnect. The package does no I/O and reads no clock.
//
//	Sender                                       Receiver
//	AssignSeq, if the grant allows               Check, Accepted: in order, once each
//	  |-- messages, in sequence ------------------>|
//	  |<-- State: the ack, with a new grant -------|
//	HandleState: release, or retransmit all      Consume: the program received one
//	  |-- Probe, after the messages -------------->| replies with a State at once
//
// There is no retransmission timeout. The sender retransmits only on proof of loss, namely when the
// receiver has seen a later message or a later probe. So a paused receiver is not flooded, and on a path
// that keeps its order, a working receiver gets no duplicates.
//
// Grants are absolute: they give the highest sequence number and the total bytes that may be sent over the
// link's lifetime. So a late or duplicated State is harmless.
//
// No type is safe for concurrent use.
package window

// A Grant limits what may be sent over the lifetime of a link.
type Grant struct {
	Seq   uint64 // the highest sequence number
	Bytes uint64 // the total size of all messages
}

// A State is an acknowledgement from the receiver. Each State supersedes all earlier ones.
type State struct {
	Acked         uint64 // all messages up to this sequence number are accepted
	Grant         Grant
	MaxOutOfOrder uint64 // the highest sequence number that arrived out of order
	Probe         uint64 // the number of the latest probe received
	Paused        bool   // the receiver rejects messages for now, so do not retransmit
	Resumed       bool   // the pause is over, so retransmit the rejected messages
}

// A Sender numbers messages, and tracks which of them are acknowledged.
type Sender struct {
	next  uint64 // the sequence number of the next message
	acked uint64 // all messages up to this sequence number are acknowledged
	sent  uint64 // total bytes sent
	grant Grant

	lastProbe  uint64      // the number of the latest probe
	probeAcked uint64      // acked, when that probe was sent
	probes     []sentProbe // the latest unanswered probes since the last retransmission
	lastResent uint64      // the highest sequence number in use at the last retransmission
}

// A sentProbe is the number of a probe, and the value of Sender.next when it was sent.
type sentProbe struct{ number, next uint64 }

// maxProbes is how many probes are remembered. The reply to an older one does not trigger a retransmission.
const maxProbes = 16

// NewSender returns the sender of a new link. first is the grant that applies until the first State
// arrives.
func NewSender(first Grant) *Sender { return &Sender{next: 1, grant: first} }

// HasRoom reports whether the grant allows another message of the given size.
func (s *Sender) HasRoom(size uint64) bool {
	return s.next <= s.grant.Seq && s.sent+size <= s.grant.Bytes
}

// FreeBytes returns how many more bytes the grant allows.
func (s *Sender) FreeBytes() uint64 { return s.grant.Bytes - s.sent }

// AssignSeq returns the sequence number for a message that is about to be sent.
func (s *Sender) AssignSeq(size uint64) (seq uint64) {
	seq = s.next
	s.next++
	s.sent += size
	return seq
}

// Next returns the sequence number of the next message.
func (s *Sender) Next() uint64 { return s.next }

// Acked returns the sequence number up to which all messages are acknowledged.
func (s *Sender) Acked() uint64 { return s.acked }

// Idle reports whether all sent messages are acknowledged.
func (s *Sender) Idle() bool { return s.acked+1 == s.next }

// Probe returns the number for a probe that is about to be sent, and base, the first unacknowledged
// sequence number. A receiver that does not know the link opens it if base is 1, and otherwise replies "no
// such link".
func (s *Sender) Probe() (number, base uint64) {
	s.lastProbe++
	s.probeAcked = s.acked
	if len(s.probes) == maxProbes {
		s.probes = append(s.probes[:0], s.probes[1:]...)
	}
	s.probes = append(s.probes, sentProbe{s.lastProbe, s.next})
	return s.lastProbe, s.acked + 1
}

// LastProbe returns the number of the latest probe.
func (s *Sender) LastProbe() uint64 { return s.lastProbe }

// FromSuccessor reports whether st proves that another receiver has taken over the link: it answers
// the latest probe, but lacks messages that were acknowledged before that probe was sent. A
// receiver opens a link for any probe with base 1, which its predecessor's first ack may have
// crossed. It then waits for messages that the sender no longer has.
func (s *Sender) FromSuccessor(st State) bool {
	return st.Probe == s.lastProbe && st.Acked < s.probeAcked
}

// HandleState applies a State. progress reports whether it acknowledged or granted anything new. retransmit
// reports whether the caller must retransmit all unacknowledged messages.
func (s *Sender) HandleState(st State) (progress, retransmit bool) {
	if st.Acked >= s.next {
		return false, false // invalid: it acknowledges a message that was never sent
	}
	if st.Acked > s.acked {
		s.acked, progress = st.Acked, true
	}
	if st.Grant.Seq > s.grant.Seq || st.Grant.Bytes > s.grant.Bytes {
		s.grant.Seq = max(s.grant.Seq, st.Grant.Seq)
		s.grant.Bytes = max(s.grant.Bytes, st.Grant.Bytes)
		progress = true
	}
	for len(s.probes) > 0 && s.probes[0].number <= st.Probe {
		retransmit = s.probes[0].number == st.Probe && s.acked+1 < s.probes[0].next
		s.probes = s.probes[1:]
	}
	// An out-of-order message proves a loss only if it was sent after the last retransmission. The gap
	// before an older one has already been dealt with.
	newGap := st.MaxOutOfOrder > s.acked+1 && st.MaxOutOfOrder > s.lastResent
	retransmit = retransmit || newGap || st.Resumed
	if retransmit = retransmit && !st.Paused && !s.Idle(); retransmit {
		s.lastResent = s.next - 1
		s.probes = nil // these probes preceded the retransmission, so their replies say nothing about it
	}
	return progress, retransmit
}

// A Receiver accepts messages in order, and each only once.
type Receiver struct {
	limit Grant // the window size: how much may be in flight or accepted but not consumed
	acked uint64
	bytes uint64 // total bytes accepted

	consumed   Grant // what the program has received
	advertised Grant // the grant in the last State

	maxOutOfOrder, lastProbe uint64
	paused, resumed          bool
}

// NewReceiver returns the receiver of a new link. limit is the window size: how much may be in flight, or
// accepted but not consumed.
func NewReceiver(limit Grant) *Receiver { return &Receiver{limit: limit, advertised: limit} }

// A Verdict classifies an incoming message.
type Verdict int

const (
	Accept Verdict = iota
	Duplicate
	OutOfOrder // an earlier message is missing
	OverGrant  // the message exceeds the sender's grant
)

// Check classifies an incoming message. After the verdict Accept, the caller must call Accepted or Pause
// before it checks the next message.
func (r *Receiver) Check(seq, size uint64) Verdict {
	switch {
	case seq <= r.acked:
		return Duplicate
	case seq > r.acked+1:
		r.maxOutOfOrder = max(r.maxOutOfOrder, seq)
		return OutOfOrder
	case seq > r.advertised.Seq || r.bytes+size > r.advertised.Bytes:
		return OverGrant
	}
	return Accept
}

// Accepted records that the caller has stored the message that Check accepted.
func (r *Receiver) Accepted(size uint64) {
	r.acked++
	r.bytes += size
	r.paused = false
}

// Pause records that the caller cannot store the message that Check accepted. The sender then waits until
// Resume.
func (r *Receiver) Pause() { r.paused, r.resumed = true, false }

// Resume records that the caller can store messages again.
func (r *Receiver) Resume() {
	if r.paused {
		r.paused, r.resumed = false, true
	}
}

// Probed records a probe, to which the next State replies.
func (r *Receiver) Probed(number uint64) { r.lastProbe = max(r.lastProbe, number) }

// Limit returns the window size.
func (r *Receiver) Limit() Grant { return r.limit }

// Widen enlarges the window.
func (r *Receiver) Widen(by Grant) {
	r.limit.Seq += by.Seq
	r.limit.Bytes += by.Bytes
}

// ackThreshold is the amount of freed window that always triggers an ack, even if it is less than a quarter
// of the window. It equals the size of one part, so that the sender of a large message does not stall.
const ackThreshold = 256 << 10

// Consume records that the program has received messages. It reports whether an ack is due, which is when a
// quarter of the window or ackThreshold bytes have been freed since the last State.
func (r *Receiver) Consume(messages, size uint64) bool {
	r.consumed.Seq += messages
	r.consumed.Bytes += size
	g := r.granted()
	return g.Seq-r.advertised.Seq >= r.limit.Seq/4 || g.Bytes-r.advertised.Bytes >= min(r.limit.Bytes/4, ackThreshold)
}

func (r *Receiver) granted() Grant {
	return Grant{
		Seq:   max(r.advertised.Seq, r.consumed.Seq+r.limit.Seq),
		Bytes: max(r.advertised.Bytes, r.consumed.Bytes+r.limit.Bytes),
	}
}

// Acked returns the sequence number up to which all messages are accepted.
func (r *Receiver) Acked() uint64 { return r.acked }

// Waiting returns how many messages are accepted and not consumed.
func (r *Receiver) Waiting() uint64 { return r.acked - r.consumed.Seq }

// Backlog returns the messages and the bytes that are accepted and not consumed.
func (r *Receiver) Backlog() Grant {
	return Grant{Seq: r.Waiting(), Bytes: r.bytes - r.consumed.Bytes}
}

// State returns the ack to send now.
func (r *Receiver) State() State {
	r.advertised = r.granted()
	st := State{Acked: r.acked, Grant: r.advertised, MaxOutOfOrder: r.maxOutOfOrder, Probe: r.lastProbe, Paused: r.paused, Resumed: r.resumed}
	r.resumed = false
	return st
}
