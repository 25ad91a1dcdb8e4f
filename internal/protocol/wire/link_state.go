package wire

import (
	"encoding/binary"

	"github.com/natsfabric/natsfabric/internal/protocol/window"
)

// A window.State is encoded as a byte of flags and five uvarints: Acked, Grant.Seq, Grant.Bytes,
// MaxOutOfOrder and Probe.
const (
	statePaused  = 1
	stateResumed = 2
)

// CodeBusy is the Type of a state that answers a probe on a message link, if the receiver's program
// has taken a message of any sender since the link's previous probe.
const CodeBusy = "fabBusy"

// StateID returns the ID in the tag of a link's state. It repeats for how many messages the
// receiver has published nacks to the link's sender since the link was opened, except those with
// CodeBroadcastFull. A tag cannot encode 0.
func StateID(nacked uint64) uint64 { return nacked + 1 }

// ParseStateID parses the result of [StateID].
func ParseStateID(id uint64) (nacked uint64) { return max(id, 1) - 1 }

// AppendState appends the state of a link's receiver.
func AppendState(b []byte, st window.State) []byte {
	flags := byte(0)
	if st.Paused {
		flags |= statePaused
	}
	if st.Resumed {
		flags |= stateResumed
	}
	b = append(b, flags)
	for _, n := range [...]uint64{st.Acked, st.Grant.Seq, st.Grant.Bytes, st.MaxOutOfOrder, st.Probe} {
		b = binary.AppendUvarint(b, n)
	}
	return b
}

// ParseState parses what AppendState wrote.
func ParseState(b []byte) (st window.State, ok bool) {
	r := NewFrameReader(b)
	flags := r.readByte()
	st = window.State{Paused: flags&statePaused != 0, Resumed: flags&stateResumed != 0}
	for _, n := range [...]*uint64{&st.Acked, &st.Grant.Seq, &st.Grant.Bytes, &st.MaxOutOfOrder, &st.Probe} {
		*n = r.readUvarint()
	}
	return st, !r.Bad && r.Left() == 0 && flags&^(statePaused|stateResumed) == 0
}
