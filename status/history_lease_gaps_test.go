package status

import (
	"encoding/json"
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/natsfabric/natsfabric/internal/coordination/lease"
	"github.com/natsfabric/natsfabric/internal/kv"
)

// The recorder misses a record that is replaced before it is copied, as right after a server's start. The history is
// true whichever records are left, and in whichever order they were written.
func TestMissedRecords(t *testing.T) {
	second := func(n int) time.Time { return time.Unix(1e9+int64(n), 0).UTC() }
	claim := func(state string, term uint64, since int) lease.ClaimRecord {
		return lease.ClaimRecord{Key: "c.e.billing", State: state, PID: "a", Inc: 7, Term: term, Since: second(since)}
	}
	records := map[string]any{
		"lead": claim("held", 1, 0), "resign": claim("released", 1, 10), "lead2": claim("held", 2, 50), "resign2": claim("released", 2, 52),
		"lapse":       lease.LapseRecord{Key: "n.a.lapse", PID: "a", Inc: 7, From: second(10), To: second(50), Why: kv.Away, Resumed: true},
		"resign-late": claim("released", 1, 52),
		"short-lapse": lease.LapseRecord{Key: "n.a.lapse", PID: "a", Inc: 7, From: second(52), To: second(52), Why: kv.Away, Resumed: true},
	}
	const short = "52 a had no lease for 0 s: NATS was unreachable; 52 billing has no leader: the lease of a expired; "
	const outage = "10 a had no lease for 40 s: NATS was unreachable; 10 billing has no leader: the lease of a expired; "
	for want, orders := range map[string][]string{
		short + "52 a leads billing, term 2":            {"resign-late short-lapse lead2", "short-lapse lead2"},
		outage + "52 a leads billing, term 2":           {"lapse resign lead2", "resign lapse lead2", "resign lead2 lapse", "lapse lead2", "lead2 lapse"},
		outage + "52 billing has no leader: a resigned": {"lapse resign2", "resign2 lapse", "resign resign2 lapse"},
		outage + "52 a leads billing, term 1, again":    {"lapse"},
	} {
		for _, order := range orders {
			b, stored := newHistoryBuilder(), second(0)
			for i, name := range strings.Fields("lead " + order) {
				data, _ := json.Marshal(records[name])
				var record struct{ Key string }
				json.Unmarshal(data, &record)
				b.apply(kv.Past{Key: record.Key, Rev: uint64(10 + i), Value: data, Stored: stored})
				stored = second(52)
			}
			var story []string
			for _, e := range b.events[1:] {
				story = append(story, fmt.Sprintf("%.0f %s", e.Time.Sub(second(0)).Seconds(), e.Text))
			}
			if got := strings.Join(story, "; "); got != want {
				t.Errorf("with the records %q, the history is\n%s\nwant\n%s", order, got, want)
			}
		}
	}
}

// A process was killed, and is back at once. The recorder has missed the record of its end, so the history blames no lease.
func TestMissedEnd(t *testing.T) {
	b := newHistoryBuilder()
	for i, view := range []string{
		`{"key":"v.members","epoch":1,"token":1,"pid":"a","members":[{"pid":"a","inc":7,"host":"h"}]}`,
		`{"key":"v.members","epoch":2,"token":2,"pid":"a","members":[{"pid":"a","inc":9,"host":"h"}],"gone":[{"pid":"a","inc":7,"failed":true,"epoch":2}]}`,
	} {
		b.apply(kv.Past{Key: "v.members", Rev: uint64(10 + i), Value: []byte(view)})
	}
	var got []string
	for _, e := range b.events {
		got = append(got, e.Text)
	}
	if want := []string{"a joined on h", "a failed: it restarted without leaving", "a joined on h"}; !slices.Equal(got, want) {
		t.Errorf("the history is %q, want %q", got, want)
	}
}

// The process that removes the last member records its failure, and at once overwrites that record.
func TestRemovalIsNoRestart(t *testing.T) {
	b := newHistoryBuilder()
	for i, view := range []string{
		`{"key":"v.members","epoch":1,"token":1,"pid":"a","members":[{"pid":"a","inc":7,"host":"h"}]}`,
		`{"key":"v.members","epoch":2,"token":2,"pid":"a","members":[{"pid":"a","inc":9,"meta":{"repair":"retire"}}],"gone":[{"pid":"a","inc":7,"failed":true}]}`,
	} {
		b.apply(kv.Past{Key: "v.members", Rev: uint64(10 + i), Value: []byte(view)})
	}

	var got []string
	for _, e := range b.events {
		got = append(got, e.Text)
	}
	if want := []string{"a joined on h", "a failed: its lease expired", "a was removed"}; !slices.Equal(got, want) {
		t.Errorf("the history is %q, want %q", got, want)
	}
}

func TestHoldingsTextSaysWhatWasHeld(t *testing.T) {
	for _, tt := range []struct {
		partitions bool
		indices    string
		count      int
		want       string
	}{
		{partitions: true, indices: "4", count: 1, want: "1 partition"},
		{partitions: true, indices: "4,9", count: 2, want: "2 partitions"},
		{indices: "4", count: 1, want: "index 4"},
		{indices: "4-5", count: 2, want: "indices 4-5"},
		{indices: "10,12,14,16,18,20,22,24", count: 8, want: "8 indices"},
	} {
		holder := Holder{Incarnation: 7, Indices: tt.indices, Count: tt.count}
		b := historyBuilder{groups: map[string]Group{"sites": {Partitions: tt.partitions, Members: []Holder{holder}}}}

		if got, want := b.holdingsText(7), "; it held "+tt.want+" of group sites"; got != want {
			t.Errorf("holdingsText of %+v = %q, want %q", holder, got, want)
		}
	}
}
