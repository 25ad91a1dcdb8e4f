package lockrecord

import (
	"bytes"
	"encoding/json"
	"reflect"
	"testing"
)

// For valid records, decode and Encode agree with package json.
func FuzzEncoding(f *testing.F) {
	for _, seed := range []string{
		`{"key":"k"}`,
		`{"key":"k","name":"<x>","first":3,"queued":9,"entries":["a 1 2 1 1 0 0 7","b.c 5 6 1 0 4 2 8"]}`,
		`{"key":"k","name":",\"entries\":[\"z 1 1 1 1 0 0 0","entries":["a 1 2 1 1 0 0 7"]}`,
		`{"key":"k","entries":["a 1 2 1 1 0 0 7 future"]}`,
		`{"key":"k","entries":["\u0061 1 2 1 1 0 0 7"]}`,
		`{"key":"k","entries":["a 1 2 1 1 0 0 7"],"future":["b 1 2 1 0 0 0 7"]}`,
		`{"key":"k","future":{"x":1,"entries":["a 1 2 1 1 0 0 7"]}`,
	} {
		f.Add([]byte(seed))
	}
	f.Fuzz(func(t *testing.T, value []byte) {
		usable := func(r Record, err error) bool { return err == nil && r.Key != "" && r.valid() }
		var want Record
		wantErr := json.Unmarshal(value, &want)
		got, err := decode(value)
		if !usable(got, err) && !usable(want, wantErr) {
			return
		}
		if err != nil || wantErr != nil || !reflect.DeepEqual(got, want) {
			t.Fatalf("decode(%s) = %+v, %v, want %+v, %v", value, got, err, want, wantErr)
		}
		if encoded, _ := json.Marshal(want); !bytes.Equal(got.Encode(), encoded) {
			t.Errorf("Encode = %s, want %s", got.Encode(), encoded)
		}
	})
}
