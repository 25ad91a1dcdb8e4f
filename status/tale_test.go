package status

import (
	"slices"
	"testing"

	"github.com/natsfabric/natsfabric/internal/kv"
)

// A process was killed, and is back at once. The recorder has missed the record of its end, so the history blames no lease.
func TestMissedEnd(t *testing.T) {
	tale := newTale()
	for i, view := range []string{
		`{"key":"v.members","epoch":1,"token":1,"pid":"a","members":[{"pid":"a","inc":7,"host":"h"}]}`,
		`{"key":"v.members","epoch":2,"token":2,"pid":"a","members":[{"pid":"a","inc":9,"host":"h"}],"gone":[{"pid":"a","inc":7,"failed":true,"epoch":2}]}`,
	} {
		tale.take(kv.Past{Entry: kv.Entry{Key: "v.members", Rev: uint64(10 + i), Value: []byte(view)}})
	}
	var got []string
	for _, e := range tale.events {
		got = append(got, e.Text)
	}
	if want := []string{"a joined on h", "a failed: it came back without having left", "a joined on h"}; !slices.Equal(got, want) {
		t.Errorf("the history is %q, want %q", got, want)
	}
}
