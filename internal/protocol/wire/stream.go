package wire

import (
	"strings"

	"github.com/natsfabric/natsfabric/internal/protocol/window"
)

// The tags of a byte stream's probes and acks carry extra information in their Type.
const (
	// streamWriterPrefix begins the Type of a stream's probes. The writer's incarnation follows.
	streamWriterPrefix = "w"
	// CodeNotAccepted is the Type of a KindState while the reader's program has not accepted the stream.
	CodeNotAccepted = "queued"
	// CodeTooManyStreams is the Type of a KindNoLink that rejects a stream because of a limit.
	CodeTooManyStreams = "TooManyStreams"
)

// MaxStreamsPerPeer is how many streams one PID may have open to one node. Both ends enforce it.
const MaxStreamsPerPeer = 4096

// FirstStreamGrant replaces FirstGrant on a stream. It is small, so that thousands of streams need
// little memory. A writer must cut its parts to fit the window.
var FirstStreamGrant = window.Grant{Seq: 256, Bytes: 32 << 10}

// StreamProbeType returns the Type for the probes of a stream. It tells the reader which
// incarnation to look for in the view. incarnation is 0 if the writer has none.
func StreamProbeType(incarnation uint64) string {
	return string(AppendID([]byte(streamWriterPrefix), incarnation))
}

// ParseStreamProbeType parses the result of StreamProbeType.
func ParseStreamProbeType(typ string) (incarnation uint64, ok bool) {
	digits, ok := strings.CutPrefix(typ, streamWriterPrefix)
	if !ok || digits == "0" {
		return 0, ok
	}
	return ParseID(digits)
}
