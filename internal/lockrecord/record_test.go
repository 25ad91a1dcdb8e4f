package lockrecord

import (
	"errors"
	"reflect"
	"testing"
	"time"

	"github.com/natsfabric/natsfabric/internal/kv"
	"github.com/natsfabric/natsfabric/internal/lease"
	"github.com/natsfabric/natsfabric/internal/natstest"
)

var sample = Record{Key: Key("order/4711"), Name: "order/4711", First: 1000, Entries: []Entry{
	{Owner: Owner{"web-1", 900}, ID: 7, Limit: 1, Slot: 1, Since: 1797849000},
	{Owner: Owner{"web.2", 950}, ID: 3, Limit: 2, Arrival: 4, Backlog: 12},
}}

func TestGoldenRecords(t *testing.T) {
	g := natstest.OpenGolden(t, "level4/lock.txt")
	g.Bytes("key", []byte(sample.Key))
	g.Bytes("sweep-key", []byte(lease.KeyLockSweep))
	for name, want := range map[string]Record{"held": sample, "empty": {Key: sample.Key, First: 1000}} {
		got, err := Parse(kv.Entry{Key: want.Key, Rev: 1010, Value: g.JSON(name, want.Encode())})
		if err != nil || !reflect.DeepEqual(got, want) {
			t.Errorf("%s is parsed as %+v, %v, want %+v", name, got, err, want)
		}
	}
}

// Whatever Parse accepts survives a round trip, and AssignSlots then never gives out a slot twice or above a limit.
func FuzzParse(f *testing.F) {
	f.Add(sample.Encode())
	for _, entries := range []string{`"a 1 1 1 0 0 0 0 later"`, `"a 1 1 1 0 0 0 0","b 1 1 1 1 0 0 0"`, `"a 1 1 0 0 0 0 0"`, `"a 1"`, `"* 1 1 1 1 0 0 0"`, `"a 1 1 9999 9999 0 0 0","b 1 1 3 0 0 0 0"`, `null`} {
		f.Add([]byte(`{"key":"` + sample.Key + `","entries":[` + entries + `]}`))
	}
	f.Fuzz(func(t *testing.T, value []byte) {
		r, err := Parse(kv.Entry{Key: sample.Key, Rev: 2000, Value: value})
		if err != nil {
			if !errors.Is(err, kv.ErrForeign) {
				t.Fatalf("Parse(%q) = %v, want a ForeignError", value, err)
			}
			return
		}
		before := len(r.Holders())
		r.AssignSlots(time.Unix(1, 0))
		if _, err := Parse(kv.Entry{Key: sample.Key, Rev: 2001, Value: r.Encode()}); err != nil {
			t.Fatalf("%q with its slots assigned is refused: %s", value, r.Encode())
		}
		holders := r.Holders()
		for i := before; i < len(holders); i++ {
			for _, earlier := range holders[:i] {
				if earlier.Slot == holders[i].Slot || i >= earlier.Limit {
					t.Fatalf("%q gets the holders %+v", value, holders)
				}
			}
		}
	})
}
