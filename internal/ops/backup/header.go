package backup

import (
	"bytes"
	"maps"
	"slices"

	"github.com/nats-io/nats.go"
)

// encodeHeader returns the header block that nats.go has decoded as h, apart from the order of its
// keys and the spaces before its values.
func encodeHeader(h nats.Header) []byte {
	if h == nil {
		return nil
	}
	block := append(make([]byte, 0, 128), "NATS/1.0\r\n"...)
	for _, key := range slices.Sorted(maps.Keys(h)) {
		for _, value := range h[key] {
			block = append(block, key+": "+value+"\r\n"...)
		}
	}
	return append(block, "\r\n"...)
}

// headerValue returns the first value of key in a header block, or "".
func headerValue(block []byte, key string) string {
	_, rest, _ := bytes.Cut(block, []byte("\r\n"+key+":"))
	value, _, _ := bytes.Cut(rest, []byte("\r\n"))
	return string(bytes.TrimSpace(value))
}
