package wire

import "encoding/binary"

// These are the Types of the tags with which Standard broadcasts are confirmed and repaired. They
// use the kinds of links, but name no link.
const (
	TypePoll     = "fabPoll"     // on KindProbe
	TypeCopy     = "fabCopy"     // on KindProbe
	TypePosition = "fabPosition" // on KindState
	// CodeBroadcastFull is the Type of a nack for Standard broadcasts that found the inbox full.
	CodeBroadcastFull = "fabFull"
)

// RepairID and RepairSecret fill those fields of the tags. The ID is not 1, which would open a
// link.
const (
	RepairID     = 2
	RepairSecret = "0000000000"
)

// A Poll asks one process for its [Position]. It is published behind the broadcasts up to Last.
type Poll struct {
	Nonce  string // of the process that is meant
	Serial uint64 // counts the polls to that process
	Start  uint64 // no broadcast below this number will be repeated for the process
	Last   uint64 // the number of the sender's last broadcasts
	// Send is a message that follows all of the process's sends from before Last. It is zero if
	// those have all been acknowledged or reported.
	Send LinkPosition
}

// Append appends the payload of p.
func (p Poll) Append(b []byte) []byte {
	return appendNumbers(append(b, p.Nonce...), p.Serial, p.Start, p.Last, uint64(p.Send.Link), p.Send.Seq)
}

// ParsePoll parses the result of [Poll.Append]. It ignores further bytes, which later releases may
// add.
func ParsePoll(b []byte) (p Poll, ok bool) {
	r := NewFrameReader(b)
	var link uint64
	p.Nonce = string(r.readBytes(NonceLen))
	r.readNumbers(&p.Serial, &p.Start, &p.Last, &link, &p.Send.Seq)
	p.Send.Link = uint32(link)
	return p, !r.Bad && p.Start > 0
}

// A Copy repeats one publish of broadcasts for a process that lacks it.
type Copy struct {
	Nonce  string // of the process that is meant
	Number uint64
	Frame  []byte
}

// Append appends the payload of c.
func (c Copy) Append(b []byte) []byte {
	return append(appendNumbers(append(b, c.Nonce...), c.Number), c.Frame...)
}

// ParseCopy parses the result of [Copy.Append]. The frame shares the memory of b.
func ParseCopy(b []byte) (c Copy, ok bool) {
	r := NewFrameReader(b)
	c.Nonce = string(r.readBytes(NonceLen))
	r.readNumbers(&c.Number)
	c.Frame = r.Rest()
	return c, !r.Bad && c.Number > 0
}

// A Position tells a sender how far a process has got with its Standard broadcasts.
type Position struct {
	Nonce string // of the process
	Poll  uint64 // the Serial of the poll that this answers, or 0
	// The process has accounted for the numbers from First up to Next, which is excluded. Both are
	// 0 while it does not know where to start.
	First, Next uint64
	Lacks       uint64 // how many numbers from Next on it needs copies of
	Rejected    uint64 // how many broadcasts its inbox has rejected since First
	NeedsPoll   bool
}

// Append appends the payload of p.
func (p Position) Append(b []byte) []byte {
	var needsPoll uint64
	if p.NeedsPoll {
		needsPoll = 1
	}
	return appendNumbers(append(b, p.Nonce...), p.Poll, p.First, p.Next, p.Lacks, p.Rejected, needsPoll)
}

// ParsePosition parses the result of [Position.Append]. It ignores further bytes, as ParsePoll
// does.
func ParsePosition(b []byte) (p Position, ok bool) {
	r := NewFrameReader(b)
	var needsPoll uint64
	p.Nonce = string(r.readBytes(NonceLen))
	r.readNumbers(&p.Poll, &p.First, &p.Next, &p.Lacks, &p.Rejected, &needsPoll)
	p.NeedsPoll = needsPoll != 0
	return p, !r.Bad && p.First <= p.Next
}

func appendNumbers(b []byte, numbers ...uint64) []byte {
	for _, n := range numbers {
		b = binary.AppendUvarint(b, n)
	}
	return b
}

func (r *FrameReader) readNumbers(numbers ...*uint64) {
	for _, n := range numbers {
		*n = r.readUvarint()
	}
}
