package memberrecord

import (
	"testing"

	"github.com/natsfabric/natsfabric/internal/kv"
)

// An accepted record names an incarnation of the PID that may write its key.
func FuzzParse(f *testing.F) {
	f.Add([]byte(`{"key":"g.crawl.a","pid":"a","inc":1,"workers":-1,"parts":2000000000,"released":"0-5"}`))
	f.Add([]byte(`{"key":"g.crawl.a","pid":"crawl.a","inc":1}`))
	f.Add([]byte(`{"key":"g.crawl.a","pid":"a"}`))
	f.Fuzz(func(t *testing.T, value []byte) {
		r, ok := Parse(kv.Entry{Key: Key("crawl", "a"), Value: value})
		if !ok {
			return
		}
		if r.PID != "a" {
			t.Errorf("PID of %s = %q, want a", value, r.PID)
		}
		if r.Inc == 0 {
			t.Errorf("%s is accepted without an incarnation", value)
		}
	})
}
