package wire

import (
	"time"

	"github.com/natsfabric/natsfabric/internal/window"
)

// Both ends of a link rely on these numbers, and the two ends may run different releases. So a change of
// one of these numbers is a change of the wire.
const (
	// MaxPart is the size above which a message is sent in parts, and the usual size of a part. If the
	// server takes less in one publish, parts are smaller.
	MaxPart = 256 << 10
	// MaxWindow is the most bytes that a receiver grants to a new link. It may widen the window later, by the room for
	// two larger parts. That tells the sender that the receiver's server takes parts of this size.
	MaxWindow = 4 << 20
	// LinkIdleTimeout is how long a receiver keeps a link on which nothing arrives.
	LinkIdleTimeout = 10 * time.Minute
	// LinkStallTimeout is how long a receiver waits for the next part of a message or of a stream. Then it drops
	// the message or the stream.
	LinkStallTimeout = 30 * time.Second
	// MaxStreamName bounds the name of a stream, in bytes.
	MaxStreamName = 256
)

// FirstGrant is how much a sender may send on a new link before the receiver has answered. Every receiver
// grants at least this much.
var FirstGrant = window.Grant{Seq: 256, Bytes: 512 << 10}
