package wire

import (
	"strings"
	"testing"

	"github.com/nats-io/nats.go"
)

// TestScanHeaderAgreesWithNATS compares ScanHeader with the size that nats.go computes, for each
// byte in a key and at each place in a value. nats.go counts no header that it refuses.
func TestScanHeaderAgreesWithNATS(t *testing.T) {
	for c := range 256 {
		char := string([]byte{byte(c)})
		for _, h := range []nats.Header{{"k" + char: {"v"}}, {"k": {char + "v"}}, {"k": {"v" + char}}, {"k": {"v" + char + "v"}}} {
			if CheckHeader(h) != nil {
				continue
			}
			written := (&nats.Msg{Header: h}).Size()
			scan, err := ScanHeader(h)
			if (err != nil) != (written == 0) {
				t.Errorf("ScanHeader(%q) = %v, and nats.go writes %d bytes", h, err, written)
			}
			if err != nil {
				continue
			}

			unchanged := scan.Size == written && !strings.ContainsAny(char, "\r\n")
			if scan.Size < written || scan.Verbatim != unchanged {
				t.Errorf("ScanHeader(%q) = %+v, and nats.go writes %d bytes", h, scan, written)
			}
		}
	}
}
