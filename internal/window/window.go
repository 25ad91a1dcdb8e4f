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
	Cum   uint64 // all messages up to this number are accepted
	Grant Grant
	Seen  uint64 // the highest number that came before its turn
	Probe uint64 // the newest probe that came
	Hold  bool   // the receiver refuses messages for now, so do not send them again
	Again bool   // the receiver takes messages again: send those that it refused
}

// A Sender numbers messages and knows which of them are accepted.
type Sender struct {
	next  uint64 // the number of the next message
	acked uint64 // all messages up to this number are accepted
	sent  uint64 // the sum of the sizes of all messages
	grant Grant

	probe  uint64  // the number of the newest probe
	probes []probe // the newest probes without an answer, but none from before messages were last sent again
	resent uint64  // the highest number that was in use when messages were last sent again
}

// A probe has its own number, and the number that the next message had when the probe was sent.
type probe struct{ number, next uint64 }

// maxProbes is how many probes are remembered. An answer to an older one is ignored.
const maxProbes = 16

// NewSender returns the sender of a new link. first is what it may send before it hears from the receiver.
func NewSender(first Grant) *Sender { return &Sender{next: 1, grant: first} }

// Room reports whether the next message, with this size, may be sent.
func (s *Sender) Room(size uint64) bool {
	return s.next <= s.grant.Seq && s.sent+size <= s.grant.Bytes
}

// Take returns the number of a message that is sent now.
func (s *Sender) Take(size uint64) (seq uint64) {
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
	s.probe++
	if len(s.probes) == maxProbes {
		s.probes = append(s.probes[:0], s.probes[1:]...)
	}
	s.probes = append(s.probes, probe{s.probe, s.next})
	return s.probe, s.acked + 1
}

// Heard takes in a state. progress reports whether messages were accepted, or more may be sent. again
// reports whether the caller must send all messages again that are not accepted.
func (s *Sender) Heard(st State) (progress, again bool) {
	if st.Cum >= s.next {
		return false, false // nobody can accept what was not sent
	}
	if st.Cum > s.acked {
		s.acked, progress = st.Cum, true
	}
	if st.Grant.Seq > s.grant.Seq || st.Grant.Bytes > s.grant.Bytes {
		s.grant.Seq = max(s.grant.Seq, st.Grant.Seq)
		s.grant.Bytes = max(s.grant.Bytes, st.Grant.Bytes)
		progress = true
	}
	for len(s.probes) > 0 && s.probes[0].number <= st.Probe {
		again = s.probes[0].number == st.Probe && s.acked+1 < s.probes[0].next
		s.probes = s.probes[1:]
	}
	// A message came before its turn. If it was sent before the others were sent again, it tells nothing
	// new. If it was sent after them, they are lost once more.
	again = again || st.Seen > s.acked+1 && st.Seen > s.resent || st.Again
	if again = again && !st.Hold && !s.Idle(); again {
		s.resent = s.next - 1
		s.probes = nil // these probes were sent before, so their answers say nothing about what is sent now
	}
	return progress, again
}

// A Receiver accepts messages in order, each once.
type Receiver struct {
	limit Grant // how much may be under way or not yet consumed
	cum   uint64
	bytes uint64 // the sum of the sizes of the accepted messages

	consumed Grant // what the program has taken
	told     Grant // what the last state has granted

	seen, probe uint64
	hold, again bool
}

// NewReceiver returns the receiver of a new link. limit bounds the messages that are under way, or accepted
// and not consumed.
func NewReceiver(limit Grant) *Receiver { return &Receiver{limit: limit, told: limit} }

// A Verdict says what to do with a message that came.
type Verdict int

const (
	Accept Verdict = iota
	Repeated
	Early  // an earlier message is missing
	Beyond // the sender was not allowed to send it
)

// Look says what to do with a message. After Accept, the caller must call Accepted or Refuse before it
// looks at the next message.
func (r *Receiver) Look(seq, size uint64) Verdict {
	switch {
	case seq <= r.cum:
		return Repeated
	case seq > r.cum+1:
		r.seen = max(r.seen, seq)
		return Early
	case seq > r.told.Seq || r.bytes+size > r.told.Bytes:
		return Beyond
	}
	return Accept
}

// Accepted notes that the caller has taken in the message that Look accepted.
func (r *Receiver) Accepted(size uint64) {
	r.cum++
	r.bytes += size
	r.hold = false
}

// Refuse notes that the caller cannot take in the message that Look accepted. The sender waits until
// Resume.
func (r *Receiver) Refuse() { r.hold, r.again = true, false }

// Resume notes that the caller can take in messages again.
func (r *Receiver) Resume() {
	if r.hold {
		r.hold, r.again = false, true
	}
}

// Probed notes that a probe came. The next State answers it.
func (r *Receiver) Probed(number uint64) { r.probe = max(r.probe, number) }

// Limit returns how much may be under way or not yet consumed.
func (r *Receiver) Limit() Grant { return r.limit }

// Widen raises the limit by so many bytes.
func (r *Receiver) Widen(bytes uint64) { r.limit.Bytes += bytes }

// tellBytes is the size of a part of a large message. The sender is told of so much room at once, even if
// that is less than a quarter of the window. Otherwise it would stand still for too long.
const tellBytes = 256 << 10

// Consume notes that the program took messages. It reports whether to tell the sender, because since the
// last State a quarter of the window, or tellBytes, has become free.
func (r *Receiver) Consume(messages, size uint64) bool {
	r.consumed.Seq += messages
	r.consumed.Bytes += size
	g := r.granted()
	return g.Seq-r.told.Seq >= r.limit.Seq/4 || g.Bytes-r.told.Bytes >= min(r.limit.Bytes/4, tellBytes)
}

func (r *Receiver) granted() Grant {
	return Grant{
		Seq:   max(r.told.Seq, r.consumed.Seq+r.limit.Seq),
		Bytes: max(r.told.Bytes, r.consumed.Bytes+r.limit.Bytes),
	}
}

// Cum returns the number up to which all messages are accepted.
func (r *Receiver) Cum() uint64 { return r.cum }

// Waiting returns how many messages are accepted and not consumed.
func (r *Receiver) Waiting() uint64 { return r.cum - r.consumed.Seq }

// State returns what to tell the sender now.
func (r *Receiver) State() State {
	r.told = r.granted()
	st := State{Cum: r.cum, Grant: r.told, Seen: r.seen, Probe: r.probe, Hold: r.hold, Again: r.again}
	r.again = false
	return st
}
