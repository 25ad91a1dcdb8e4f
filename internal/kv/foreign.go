package kv

import "github.com/nats-io/nats.go"

// JetStream sends an answer to the reply subject of the request, whatever the sender may publish to. So a process in
// the bucket's account can have an answer stored as any record. The answer to a direct read is a copy of a stored
// message, such as a released claim from the history. Only the headers tell it from a write: the fabric writes
// each record with a guard. A copy has the header Nats-Stream, or no headers at all if the reader has asked for that.

const (
	headerExpected = "Nats-Expected-Last-Subject-Sequence"
	headerStream   = "Nats-Stream"
)

// fill sets the value of a record that was stored with the headers h.
func (e *Entry) fill(h nats.Header, data []byte) {
	switch {
	case h[headerStream] != nil, !removal(h) && h[headerExpected] == nil && h[headerGuard] == nil:
		e.Value, e.Foreign = []byte{}, true
	case removal(h):
	case data == nil:
		e.Value = []byte{}
	default:
		e.Value = data
	}
}

// removal reports whether the headers mark a deletion. Deletions come from people who use the standard NATS tools,
// and from a [Write] with Absent.
func removal(h nats.Header) bool {
	return lastValue(h, "KV-Operation") != "" || lastValue(h, "Nats-Marker-Reason") != ""
}
