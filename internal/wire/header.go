package wire

import (
	"bytes"
	"maps"
	"strconv"
	"strings"

	"github.com/nats-io/nats.go"

	"github.com/natsfabric/natsfabric/internal/token"
)

// TextLen returns how many bytes the keys and values of a header have. A key counts once for each value.
func TextLen(h nats.Header) (n int) {
	if len(h) == 0 { // most messages have none, and a loop over an empty map costs more
		return 0
	}
	for key, values := range h {
		for _, v := range values {
			n += len(key) + len(v)
		}
	}
	return n
}

// HeaderLen returns how many bytes the lines of a header take on the wire, or a few more.
func HeaderLen(h nats.Header) int64 {
	if len(h) == 0 { // see TextLen
		return 0
	}
	n := 0
	for key, values := range h {
		for _, v := range values {
			n += len(key) + len(v) + 4
		}
	}
	return int64(n)
}

// HeaderID is the header in which the server looks for the id of a message. A durable message has its
// tag there: see doc.go.
const HeaderID = "Nats-Msg-Id"

// Headers that only the server or JetStream sets.
const (
	headerStatus      = "Status"
	headerDescription = "Description"
	headerStream      = "Nats-Stream"
	HeaderSequence    = "Nats-Sequence"
	headerSubject     = "Nats-Subject"
)

// MadeByServer reports whether a header shows that the server made the message, and not a process. Such a
// header has a status line, or names the stream that the message is from.
func MadeByServer(h nats.Header) bool {
	if len(h) == 0 {
		return false
	}
	for _, key := range [...]string{headerStatus, headerStream, HeaderSequence, headerSubject} {
		if _, ok := h[key]; ok {
			return true
		}
	}
	return false
}

// NATS services send their errors in these headers.
const (
	HeaderError     = "Nats-Service-Error"
	HeaderErrorCode = "Nats-Service-Error-Code"
)

// IsStreamAck reports whether data is JetStream's acknowledgement of a message that a stream has stored, or its
// refusal. It has no header that would show who made it.
func IsStreamAck(data []byte) bool {
	return (bytes.HasPrefix(data, []byte(`{"stream":"`)) || bytes.HasPrefix(data, []byte(`{"error":{"code":`))) &&
		bytes.Contains(data, []byte(`"stream":"`)) && bytes.Contains(data, []byte(`"seq":`))
}

// IsNoResponders reports whether m is the server's 503, which says that nobody received a message.
func IsNoResponders(m *nats.Msg) bool {
	return len(m.Data) == 0 && len(m.Header) != 0 && m.Header.Get(headerStatus) == "503"
}

// CheckHeader returns an error if h has a key that is not allowed. Not allowed are keys of NATS and of the
// fabric, keys that the receiver would take for the server's status line, and keys that are not one word
// of visible ASCII.
func CheckHeader(h nats.Header) error {
	for key := range h {
		if reason := BadKey(key); reason != "" {
			return &token.Error{Field: "header key", Name: key, Reason: reason}
		}
	}
	return nil
}

// UserHeader removes the keys from h that CheckHeader refuses, and returns h, or nil if no key is left. A server may
// add such keys on the way, for example for its traces.
func UserHeader(h nats.Header) nats.Header {
	maps.DeleteFunc(h, func(key string, _ []string) bool { return BadKey(key) != "" })
	if len(h) == 0 {
		return nil
	}
	return h
}

// BadKey returns why a message may not have a key, or the empty string.
func BadKey(key string) string {
	if key == "" {
		return "it is empty"
	}
	for _, prefix := range [...]string{"Nats-", "Fab-"} {
		if len(key) >= len(prefix) && strings.EqualFold(key[:len(prefix)], prefix) {
			return "keys that begin with " + prefix + " are reserved"
		}
	}
	if strings.EqualFold(key, headerStatus) || strings.EqualFold(key, headerDescription) {
		return "it is the name of NATS's status line"
	}
	for i := range len(key) {
		if c := key[i]; c <= ' ' || c >= 0x7f || c == ':' {
			return "byte " + strconv.Itoa(i+1) + " is " + strconv.QuoteRune(rune(c)) + "; allowed is visible ASCII without ':'"
		}
	}
	return ""
}
