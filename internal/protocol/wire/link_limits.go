package wire

import (
	"time"

	"github.com/natsfabric/natsfabric/internal/protocol/window"
)

// Both ends of a link rely on these values, and may run different releases. So changing one of them changes
// the wire format.
const (
	// MaxPart is the size above which a message is split, and the usual size of a part. Parts are smaller
	// if the server's max_payload requires it.
	MaxPart = 256 << 10
	// MaxWindow is the largest window, in bytes, that a receiver grants to a new link. It may later widen
	// the window by two larger parts, which tells the sender that the receiver's server accepts parts of
	// that size.
	MaxWindow = 4 << 20
	// LinkIdleTimeout is how long a receiver keeps a link on which nothing arrives.
	LinkIdleTimeout = 10 * time.Minute
	// LinkStallTimeout is how long a receiver waits to hear from the sender of an incomplete message or an
	// open stream, before it drops the message or the stream.
	LinkStallTimeout = 30 * time.Second
	// MaxStreamName bounds the name of a stream, in bytes.
	MaxStreamName = 256
)

// FirstGrant is how much a sender may send on a new link before the first ack. Every receiver grants at
// least this much.
var FirstGrant = window.Grant{Seq: 256, Bytes: 512 << 10}
