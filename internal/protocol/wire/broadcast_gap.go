package wire

import (
	"math"
	"time"
)

// These are the Types of the tags by which a member learns that it may have missed broadcasts. All
// are on KindState, and name no link.
const (
	TypeWelcome = "fabWelcome"
	TypeReceipt = "fabReceipt"
	TypeGoodbye = "fabGoodbye"
)

// A Welcome tells a process that the view of a sender of broadcasts has begun to list it.
type Welcome struct {
	Nonce string // of the sender
	// Ago is the time since the sender's last broadcast that it did not owe to the process. It is
	// sent in whole milliseconds.
	Ago time.Duration
}

// Append appends the payload of w.
func (w Welcome) Append(b []byte) []byte {
	return appendNumbers(append(b, w.Nonce...), uint64(w.Ago.Milliseconds()))
}

// ParseWelcome parses the result of [Welcome.Append]. It ignores further bytes, as ParsePoll does.
func ParseWelcome(b []byte) (w Welcome, ok bool) {
	r := NewFrameReader(b)
	var millis uint64
	w.Nonce = string(r.readBytes(NonceLen))
	r.readNumbers(&millis)
	w.Ago = time.Duration(min(millis, uint64(math.MaxInt64/time.Millisecond))) * time.Millisecond
	return w, !r.Bad
}

// A Receipt confirms a [Welcome].
type Receipt struct {
	Nonce string // of the process that was welcomed
}

// Append appends the payload of r.
func (r Receipt) Append(b []byte) []byte { return append(b, r.Nonce...) }

// ParseReceipt parses the result of [Receipt.Append]. It ignores further bytes, as ParsePoll does.
func ParseReceipt(b []byte) (receipt Receipt, ok bool) {
	r := NewFrameReader(b)
	receipt.Nonce = string(r.readBytes(NonceLen))
	return receipt, !r.Bad
}

// A Goodbye is the last message from a sender of broadcasts to a member.
type Goodbye struct {
	Nonce    string // of the sender
	Complete bool   // the member has confirmed all of the sender's broadcasts
}

// Append appends the payload of g.
func (g Goodbye) Append(b []byte) []byte {
	var complete uint64
	if g.Complete {
		complete = 1
	}
	return appendNumbers(append(b, g.Nonce...), complete)
}

// ParseGoodbye parses the result of [Goodbye.Append]. It ignores further bytes, as ParsePoll does.
func ParseGoodbye(b []byte) (g Goodbye, ok bool) {
	r := NewFrameReader(b)
	var complete uint64
	g.Nonce = string(r.readBytes(NonceLen))
	r.readNumbers(&complete)
	g.Complete = complete != 0
	return g, !r.Bad
}
