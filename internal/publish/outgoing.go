package publish

import (
	"maps"
	"slices"
	"time"

	"github.com/nats-io/nats.go"

	"github.com/natsfabric/natsfabric/internal/wire"
)

// An Outgoing is a message on its way to the connection.
type Outgoing struct {
	Kind   wire.Kind
	Nonce  string // of the process that an answer is for; otherwise empty
	ID     uint64
	Secret string // if Kind has one
	Wait   uint64 // for how many ms the sender waits, if the receiver is to know
	Type   string
	Header nats.Header
	Data   []byte
	TTL    time.Duration // how long the message may wait for the connection; if not positive, it does not wait

	seq   uint64 // on a link: the number of the message, or of the probe
	crc   uint32 // for wire.KindPart: the checksum of the message so far
	steps string // the steps between the ids, for wire.KindMulti
}

// canShareFrame reports whether o may be one of several messages in a frame to d. A request without a known receiver
// may not: each such request gets a receiver of its own. Plain NATS clients read no frames.
func (o *Outgoing) canShareFrame(d *Dest) bool {
	return len(o.Header) == 0 && d.PID != wire.External && (!o.Kind.HasSecret() || o.Kind.AwaitsReply() && d.IsUnicast() || o.Kind.IsReply())
}

// mustKeepOrder reports whether o must be published after the messages that were sent before it.
func (o *Outgoing) mustKeepOrder() bool { return !o.Kind.IsReply() && o.Kind != wire.KindProbe }

func (o *Outgoing) item() *wire.Item {
	return &wire.Item{Kind: o.Kind, Type: o.Type, ID: o.ID, Secret: o.Secret, Wait: o.Wait, Data: o.Data}
}

// CloneHeader returns a copy that shares nothing with h.
func CloneHeader(h nats.Header) nats.Header {
	if len(h) == 0 {
		return nil
	}
	h = maps.Clone(h)
	for key, values := range h {
		h[key] = slices.Clone(values)
	}
	return h
}

// A Failure is a message that was accepted, and could not be published or was not acknowledged.
type Failure struct {
	To     string
	Kind   wire.Kind // wire.KindFrame: all messages of the frame that Secret names
	ID     uint64
	Secret string // if Kind has one
	Err    error
}
