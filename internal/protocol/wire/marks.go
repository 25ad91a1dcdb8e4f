package wire

import "strings"

// Marks say how the messages of one publish were sent, where their kind does not.
//
// A frame has them as the Type of its tag. The probes of a link say whether its publishes are
// MarkStandard unless they state other marks. A single message outside a link has them in
// HeaderMarks.
type Marks uint8

const (
	// MarkStandard is for the mode Standard. The receiver may delay its acknowledgement.
	MarkStandard Marks = 1 << iota
	// MarkBroadcast is for a broadcast that is sent to each member separately.
	MarkBroadcast
)

// HeaderMarks has the [Marks.Code] of a single message.
const HeaderMarks = "Fab-Marks"

var marksCodes = [...]string{"fabM0", "fabM1", "fabM2", "fabM3"}

// Has reports whether m includes all of other.
func (m Marks) Has(other Marks) bool { return m&other == other }

// Code returns the encoding of m.
func (m Marks) Code() string { return marksCodes[m] }

// ParseMarks parses the result of [Marks.Code]. It returns unstated for any other text.
func ParseMarks(code string, unstated Marks) Marks {
	for m, c := range marksCodes {
		if c == code {
			return Marks(m)
		}
	}
	return unstated
}

// standardProbePrefix begins the Type of the probes of a link whose first message was Standard.
const standardProbePrefix = "fabS"

// StandardProbeType returns the Type of such a probe. Only the node with the given nonce may open
// the link for it, or any node if nonce is empty.
func StandardProbeType(nonce string) string { return standardProbePrefix + nonce }

// ParseStandardProbe parses the result of [StandardProbeType].
func ParseStandardProbe(typ string) (nonce string, ok bool) {
	return strings.CutPrefix(typ, standardProbePrefix)
}
