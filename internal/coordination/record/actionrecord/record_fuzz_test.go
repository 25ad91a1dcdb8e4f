package actionrecord

import (
	"errors"
	"testing"

	"github.com/natsfabric/natsfabric/internal/kv"
	"github.com/natsfabric/natsfabric/internal/protocol/bucketkey"
)

// A record is foreign, or names an action that it still names when it is stored again.
func FuzzParse(f *testing.F) {
	f.Add(Record{Action: RevokeLock, Name: "x", Detail: "a, b", PID: "c"}.Encode())
	f.Add([]byte(`{"key":"n._.lapse"}`))
	f.Fuzz(func(t *testing.T, value []byte) {
		r, err := Parse(kv.Entry{Key: bucketkey.Action, Value: value})
		if err != nil {
			if !errors.Is(err, kv.ErrForeign) {
				t.Errorf("Parse(%s) = %v, want ErrForeign", value, err)
			}
			return
		}
		got, _ := Parse(kv.Entry{Key: bucketkey.Action, Value: r.Encode()})
		if got.Action == "" || got.Action != r.Action {
			t.Errorf("%s is stored again as the action %q, want %q", value, got.Action, r.Action)
		}
	})
}
