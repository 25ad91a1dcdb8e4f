package kv

import "github.com/nats-io/nats.go"

// JetStream sends a reply to the request's reply subject, whether or not the sender may publish there. So
// any process in the bucket's account can have a reply stored under any key. The reply to a direct get is a
// copy of a stored message, such as a released claim from the history. Only the headers distinguish it from
// a real write: the fabric writes every record with a guard, whereas a copy has the header Nats-Stream, or
// no headers at all if the reader asked for that.

const (
	headerExpected = "Nats-Expected-Last-Subject-Sequence"
	headerStream   = "Nats-Stream"
	headerLabel    = "Fab-Label"
)

// setValue sets the value and the label of a record that was stored with the headers h.
func (e *Entry) setValue(h nats.Header, data []byte) {
	e.Label = h.Get(headerLabel)
	switch {
	case h[headerStream] != nil, !isDeleteMarker(h) && h[headerExpected] == nil && h[headerGuard] == nil:
		e.Value, e.Foreign = []byte{}, true
	case isDeleteMarker(h):
	case data == nil:
		e.Value = []byte{}
	default:
		e.Value = data
	}
}

// isDeleteMarker reports whether the headers mark a deletion. Delete markers come from the standard NATS
// tools, and from a [Write] with Absent.
func isDeleteMarker(h nats.Header) bool {
	return lastValue(h, "KV-Operation") != "" || lastValue(h, "Nats-Marker-Reason") != ""
}
