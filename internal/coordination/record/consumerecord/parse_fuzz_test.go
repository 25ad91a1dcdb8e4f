package consumerecord

import (
	"encoding/json"
	"slices"
	"testing"

	"github.com/nats-io/nats.go/jetstream"

	"github.com/natsfabric/natsfabric/internal/kv"
)

// An accepted cursor stays valid when its owner moves it, and never covers a pending message.
func FuzzCursor(f *testing.F) {
	f.Add([]byte(`{"stream":"S","seq":2,"upto":9,"open":[{"key":"a","seqs":[3,7],"more":true}],"skipped":{"seqs":[1]}}`), uint64(5))
	f.Add([]byte(`{"stream":"S (level 4)","seq":18446744073709551615,"skips":2,"base":1,"dropped":[-1]}`), uint64(0))
	f.Add([]byte(`{"stream":"S","open":[{"key":"?","bytes":"/w==","seqs":[1]},{"key":"b","seqs":[]}]}`), uint64(1))
	f.Add([]byte(`{"stream":" (level 3)"}`), uint64(1))
	f.Fuzz(func(t *testing.T, data []byte, upto uint64) {
		stored, ok := ParseOutputCursor(data)
		if !ok {
			return
		}
		cur := stored.Cursor
		cur.SetPosition(min(upto, cur.Position()), cur.Pending)

		for _, k := range cur.Pending {
			if cur.Covers(k.Key, k.Seqs[0]) {
				t.Errorf("%s covers its pending message %d", data, k.Seqs[0])
			}
		}
		moved, err := json.Marshal(cur)
		if err != nil {
			return // a time that JSON can read but not write
		}
		if _, ok := ParseCursor(moved); !ok {
			t.Errorf("%s is valid, but not after a move: %s", data, moved)
		}
	})
}

// An accepted group has settings that Join could have stored, and one cursor for each partition.
func FuzzGroup(f *testing.F) {
	cursor := []byte(`{"stream":"S","key_token":2,"seq":1,"partitions":64}`)
	f.Add([]byte(`{"partitions":64,"stream":"S"}`), cursor, 63)
	f.Add([]byte(nil), cursor, 64)
	f.Add([]byte(`{"partitions":-1,"stream":"S"}`), []byte(`{"stream":"S","partitions":2000000000}`), -1)
	f.Add([]byte(`{"stream":"S","filter":{"subjects":["a.>"],"partition_token":2,"partitions":8}}`), cursor, 0)
	f.Add([]byte(`{"stream":"S","filter":{"partition_token":2000000000,"partitions":8}}`), cursor, 0)
	f.Add([]byte(`{"filter":{"partition_token":2,"partitions":64}}`), cursor, 0)
	f.Fuzz(func(t *testing.T, start, cursor []byte, part int) {
		if s, ok := ParseStart(start); ok && s.Filter != nil {
			if s.Stream == "" { // Join would adopt its filter without comparing it
				t.Errorf("%s is accepted with a filter and no stream", start)
			}
			if token := s.Filter.PartitionToken; token < 0 || token > MaxPartitionToken {
				t.Errorf("partition token of %s = %d, want 0 to %d", start, token, MaxPartitionToken)
			}
		}

		g, ok := ParseGroup("g", []kv.Entry{{Key: StartKey("g"), Value: start}, {Key: CursorKey("g", part), Value: cursor}})
		if !ok {
			return
		}
		if got := len(g.CursorsIn(&jetstream.StreamInfo{})); got < 1 || got > MaxPartitions {
			t.Errorf("%s and %s have %d partitions, want 1 to %d", start, cursor, got, MaxPartitions)
		}
	})
}

// A report counts only under its own key. The other records are empty unless they are JSON.
func FuzzOtherRecords(f *testing.F) {
	f.Add([]byte(`{"pid":"a","group":"g","stuck":[{"key":"k","seq":1}],"skip_requested":true}`))
	f.Add([]byte(`[{"id":"x","seq":1,"key":"k","hex":"f","partition":-1}]`))
	f.Add([]byte(`{"lost_at":{"a":"2026-01-02T03:04:05Z"},"unlisted":{"-1":5},"reset":"r"}`))
	f.Add([]byte(`{"handled":true,"incomplete":true,"seq":1,"stream":"S"`))
	f.Fuzz(func(t *testing.T, data []byte) {
		r, ok := ParseReport(kv.Entry{Key: ReportKey("a", "g"), Value: data})
		if ok && (r.PID != "a" || r.Group != "g") {
			t.Errorf("%s is accepted as the report of a in g", data)
		}
		if d := ParseDismissal(data); !d.Includes(d) {
			t.Errorf("the dismissal %s does not include itself", data)
		}
		for _, req := range ParseRequests(data) {
			if req.Key != "" && req.ExactKey() == "" {
				t.Errorf("a request of %s has lost its key", data)
			}
		}

		parsed := []bool{
			ParseRequests(data) != nil, ParseAudit(data) != Audit{}, ParseReset(data) != Reset{},
			ParseOutputClaim(data) != OutputClaim{}, ParseStragglerResult(data).Handled,
		}
		if i := slices.Index(parsed, true); i >= 0 && !json.Valid(data) {
			t.Errorf("parser %d returns a part of the damaged record %s", i, data)
		}
	})
}
