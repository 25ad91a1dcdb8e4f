package overduerecord

import (
	"testing"

	"github.com/natsfabric/natsfabric/internal/kv"
	"github.com/natsfabric/natsfabric/internal/protocol/bucketkey"
)

// An accepted record is about the PID that may write its key, and lists a limited amount of work.
func FuzzParse(f *testing.F) {
	f.Add([]byte(`{"key":"n.a.overdue","pid":"a","inc":1,"work":[{"name":"x","hung":true},{},{},{},{}]}`))
	f.Add([]byte(`{"key":"n.a.overdue","pid":"b"}`))
	f.Fuzz(func(t *testing.T, value []byte) {
		r, ok := Parse(kv.Entry{Key: bucketkey.OverdueWork("a"), Value: value})
		if !ok {
			return
		}
		if r.PID != "a" {
			t.Errorf("PID of %s = %q, want a", value, r.PID)
		}
		if got := len(r.Work); got > maxWork {
			t.Errorf("%s lists %d pieces of work, want at most %d", value, got, maxWork)
		}
	})
}
