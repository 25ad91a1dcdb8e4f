package consume

import (
	"strings"
	"testing"

	"github.com/nats-io/nats.go"
)

// Config.Buffer limits the sum of these sizes.
func TestMessageSizeCountsHeaders(t *testing.T) {
	const stringBytes, sliceBytes = 16, 24
	token := strings.Repeat("x", 1000)
	for _, tt := range []struct {
		name   string
		header nats.Header
		least  int
	}{
		{"a long value, raw and parsed", nats.Header{"A": {token}}, 2 * len(token)},
		{"two values of a key", nats.Header{"A": {token, token}}, 4 * len(token)},
		{"empty values", nats.Header{"A": {""}, "B": {""}}, 2 * (2*stringBytes + sliceBytes)},
	} {
		m := &Message{Header: tt.header}
		if got := m.size() - messageOverhead; got < tt.least {
			t.Errorf("%s: the headers count as %d bytes, want at least %d", tt.name, got, tt.least)
		}
	}
}
