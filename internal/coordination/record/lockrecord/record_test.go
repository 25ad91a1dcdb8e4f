package lockrecord

import (
	"errors"
	"reflect"
	"testing"
	"time"

	"github.com/natsfabric/natsfabric/internal/kv"
	"github.com/natsfabric/natsfabric/internal/natstest"
	"github.com/natsfabric/natsfabric/internal/protocol/bucketkey"
)

var sample = Record{Key: Key("order/4711"), Name: "order/4711", First: 1000, Entries: []Entry{
	{Owner: Owner{"web-1", 900}, ID: 7, Limit: 1, Slot: 1, Since: 1797849000},
	{Owner: Owner{"web.2", 950}, ID: 3, Limit: 2, Arrival: 4, Backlog: 12},
}}

func TestGoldenRecords(t *testing.T) {
	g := natstest.OpenGolden(t, "level4/lock.txt")
	g.Bytes("key", []byte(sample.Key))
	g.Bytes("sweep-key", []byte(bucketkey.LockSweep))
	for name, want := range map[string]Record{"held": sample, "empty": {Key: sample.Key, First: 1000}} {
		got, err := Parse(kv.Entry{Key: want.Key, Rev: 1010, Value: g.JSON(name, want.Encode())})
		if err != nil || !reflect.DeepEqual(got, want) {
			t.Errorf("%s is parsed as %+v, %v, want %+v", name, got, err, want)
		}
	}
}

func TestGoldenRecordsOfLevel5(t *testing.T) {
	g := natstest.OpenGolden(t, "level5/lock.txt")
	queued := Record{Key: sample.Key, First: 1000, Queued: 1797849060, Entries: []Entry{
		sample.Entries[0], {Owner: Owner{"web.2", 950}, ID: 3, Limit: 1, Arrival: 4, Since: 1797849070},
	}}
	if got, err := Parse(kv.Entry{Key: sample.Key, Rev: 1010, Value: g.JSON("queued", queued.Encode())}); err != nil || !reflect.DeepEqual(got, queued) {
		t.Errorf("the record is parsed as %+v, %v, want %+v", got, err, queued)
	}
	revocation := Revocation{Key: RevocationKey(sample.Key), PID: "ops", Holders: sample.Holders()}
	if got := ParseRevocation(kv.Entry{Key: revocation.Key, Value: g.JSON("revocation", revocation.Encode())}); !reflect.DeepEqual(got, revocation) {
		t.Errorf("the revocation is parsed as %+v, want %+v", got, revocation)
	}
}

func TestWaitersWithoutTimesCountFromTheLastWrite(t *testing.T) {
	stored := time.Unix(1797849500, 0).UTC()
	info := sample.describe(stored, map[Owner]Process{{"web-1", 900}: {}, {"web.2", 950}: {}}, Revocation{})
	if info.BlockedSince != stored || info.LongestWaitSince != stored || !info.Waiters[0].Time().IsZero() {
		t.Errorf("describe = %+v, want a wait since %v", info, stored)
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
