// Package window is the bookkeeping of one link, which carries numbered messages from one process to
// another. The path between the processes may lose and repeat messages, and reorder them when a connection
// is replaced. The package does no I/O and reads no clock.
//
//	Sender                                      Receiver
//	Take: number it, if the grant allows        Accept: take it in, in order, once
//	  |-- messages, in the order of numbers ------>|
//	  |<-- State: accepted up to, grant, ... ------|
//	Heard: forget those, or send all again      Consume: the program took one
//	  |-- Probe, behind the messages ------------->| State at once
//
// A message is not sent again because it is late, but only when the receiver shows that it is lost. The
// receiver shows that when it has got a later message, or a probe that was sent later. So a receiver that
// stands still is not flooded, and a receiver that works gets nothing twice on a path that keeps its order.
//
// Grants are absolute: they state the highest number and the sum of the sizes that may be sent in the life
// of the link. So a State does no harm if it is late or repeated.
//
// No type is safe for concurrent use.
package window

// A Grant bounds what may be sent in the life of a link.
type Grant struct {
	Seq   uint64 // the highest number
	Bytes uint64 // the sum of the sizes
}

// A State is what a receiver tells its sender. Each State replaces those before it.
type State struct {
	Acked         uint64 // all messages up to this number are accepted
	Grant         Grant
	MaxOutOfOrder uint64 // the highest number that came before its turn
	Probe         uint64 // the newest probe that came
	Paused        bool   // the receiver refuses messages for now, so do not send them again
	Resumed       bool   // the receiver takes messages again: send those that it refused
}

// A Sender numbers messages and knows which of them are accepted.
type Sender struct {
	next  uint64 // the number of the next message
	acked uint64 // all messages up to this number are accepted
	sent  uint64 // the sum of the sizes of all messages
	grant Grant

	lastProbe  uint64      // the number of the newest probe
	probes     []sentProbe // the newest probes without an answer, but none from before messages were last sent again
	lastResent uint64      // the highest number that was in use when messages were last sent again
}

// A sentProbe has its own number, and the number that the next message had when the probe was sent.
type sentProbe struct{ number, next uint64 }

// maxProbes is how many probes are remembered. An answer to an older one is ignored.
const maxProbes = 16

// NewSender returns the sender of a new link. first is what it may send before it hears from the receiver.
func NewSender(first Grant) *Sender { return &Sender{next: 1, grant: first} }

// HasRoom reports whether the next message, with this size, may be sent.
func (s *Sender) HasRoom(size uint64) bool {
	return s.next <= s.grant.Seq && s.sent+size <= s.grant.Bytes
}

// AssignSeq returns the number of a message that is sent now.
func (s *Sender) AssignSeq(size uint64) (seq uint64) {
	seq = s.next
	s.next++
	s.sent += size
	return seq
}

// Next returns the number of the next message.
func (s *Sender) Next() uint64 { return s.next }

// Acked returns the number up to which all messages are accepted.
func (s *Sender) Acked() uint64 { return s.acked }

// Idle reports whether all messages that were sent are accepted.
func (s *Sender) Idle() bool { return s.acked+1 == s.next }

// Probe returns the number of a probe that is sent now, and base, the number of the first message that is
// not accepted. If the receiver does not know the link, it begins one if base is 1, and otherwise answers
// that it has no such link.
func (s *Sender) Probe() (number, base uint64) {
	s.lastProbe++
	if len(s.probes) == maxProbes {
		s.probes = append(s.probes[:0], s.probes[1:]...)
	}
	s.probes = append(s.probes, sentProbe{s.lastProbe, s.next})
	return s.lastProbe, s.acked + 1
}

// HandleState takes in a state. progress reports whether messages were accepted, or more may be sent. again
// reports whether the caller must send all messages again that are not accepted.
func (s *Sender) HandleState(st State) (progress, retransmit bool) {
	if st.Acked >= s.next {
		return false, false // nobody can accept what was not sent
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
	// A message came before its turn. If it was sent before the others were sent again, it tells nothing
	// new. If it was sent after them, they are lost once more.
	retransmit = retransmit || st.MaxOutOfOrder > s.acked+1 && st.MaxOutOfOrder > s.lastResent || st.Resumed
	if retransmit = retransmit && !st.Paused && !s.Idle(); retransmit {
		s.lastResent = s.next - 1
		s.probes = nil // these probes were sent before, so their answers say nothing about what is sent now
	}
	return progress, retransmit
}

// A Receiver accepts messages in order, each once.
type Receiver struct {
	limit Grant // how much may be under way or not yet consumed
	acked uint64
	bytes uint64 // the sum of the sizes of the accepted messages

	consumed   Grant // what the program has taken
	advertised Grant // what the last state has granted

	maxOutOfOrder, lastProbe uint64
	paused, resumed          bool
}

// NewReceiver returns the receiver of a new link. limit bounds the messages that are under way, or accepted
// and not consumed.
func NewReceiver(limit Grant) *Receiver { return &Receiver{limit: limit, advertised: limit} }

// A Verdict says what to do with a message that came.
type Verdict int

const (
	Accept Verdict = iota
	Duplicate
	OutOfOrder // an earlier message is missing
	OverGrant  // the sender was not allowed to send it
)

// Check says what to do with a message. After Accept, the caller must call Accepted or Refuse before it
// looks at the next message.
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

// Accepted notes that the caller has taken in the message that Look accepted.
func (r *Receiver) Accepted(size uint64) {
	r.acked++
	r.bytes += size
	r.paused = false
}

// Pause notes that the caller cannot take in the message that Look accepted. The sender waits until
// Resume.
func (r *Receiver) Pause() { r.paused, r.resumed = true, false }

// Resume notes that the caller can take in messages again.
func (r *Receiver) Resume() {
	if r.paused {
		r.paused, r.resumed = false, true
	}
}

// Probed notes that a probe came. The next State answers it.
func (r *Receiver) Probed(number uint64) { r.lastProbe = max(r.lastProbe, number) }

// Limit returns how much may be under way or not yet consumed.
func (r *Receiver) Limit() Grant { return r.limit }

// Widen raises the limit by so many bytes.
func (r *Receiver) Widen(bytes uint64) { r.limit.Bytes += bytes }

// ackThreshold is the size of a part of a large message. The sender is told of so much room at once, even if
// that is less than a quarter of the window. Otherwise it would stand still for too long.
const ackThreshold = 256 << 10

// Consume notes that the program took messages. It reports whether to tell the sender, because since the
// last State a quarter of the window, or tellBytes, has become free.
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

// Acked returns the number up to which all messages are accepted.
func (r *Receiver) Acked() uint64 { return r.acked }

// Waiting returns how many messages are accepted and not consumed.
func (r *Receiver) Waiting() uint64 { return r.acked - r.consumed.Seq }

// State returns what to tell the sender now.
func (r *Receiver) State() State {
	r.advertised = r.granted()
	st := State{Acked: r.acked, Grant: r.advertised, MaxOutOfOrder: r.maxOutOfOrder, Probe: r.lastProbe, Paused: r.paused, Resumed: r.resumed}
	r.resumed = false
	return st
}
