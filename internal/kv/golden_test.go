package kv

import (
	"encoding/json"
	"log/slog"
	"testing"
	"time"

	"github.com/nats-io/nats.go/jetstream"

	"github.com/natsfabric/natsfabric/internal/natstest"
	"github.com/natsfabric/natsfabric/internal/protocol/bucketkey"
)

// A rewritten record keeps the time and the lease of the opening.
func TestAmendedOpenRecord(t *testing.T) {
	g := natstest.OpenGolden(t, "level4/bucket.txt")
	created := time.Date(2026, 12, 21, 10, 30, 0, 0, time.UTC)
	r := newOpenRecord(created, 15*time.Second, 4)
	r.Opened, r.OpenedAt, r.OpenedLeaseMS = 7, created.Add(6*time.Second), 5000
	stored := g.JSON("amended", natstest.Must(json.Marshal(r))(t))
	if at, reopened := Reopened(Entry{Key: bucketkey.Open, Value: stored, Stored: created.Add(time.Hour)}); !reopened || !at.Equal(r.OpenedAt) {
		t.Errorf("Reopened(%s) = %v, %t, want %v, true", stored, at, reopened, r.OpenedAt)
	}
}

// Status of any later release must read a member's report, and its repair must finish an
// interrupted move.
func TestGoldenTokenRecords(t *testing.T) {
	g := natstest.OpenGolden(t, "level6/tokens.txt")
	const rev = 1<<53 + 1 // a float64 would round it
	gap := tokenGapRecord{Key: bucketkey.TokenGap("a"), Seen: MaxRaisedRevision}
	if got := seenRevision(Entry{Key: gap.Key, Value: g.JSON("gap", natstest.Must(json.Marshal(gap))(t))}); got != gap.Seen {
		t.Errorf("the gap is read as %d, want %d", got, gap.Seen)
	}

	want := natstest.Must(json.Marshal(moveState{Owner: "o1", FirstRev: rev, Config: rawSettings{"first_seq": uint64(rev)}, Placement: &jetstream.Placement{Cluster: "east"}}))(t)
	var state moveState
	natstest.Check(t, json.Unmarshal(g.JSON("move", want), &state))
	if got := natstest.Must(json.Marshal(state))(t); string(got) != string(want) {
		t.Errorf("the state is written again as %s, want %s", got, want)
	}
}

// TestGoldenBucketSettings checks that releases agree on the settings of the bucket and the record that opens it.
func TestGoldenBucketSettings(t *testing.T) {
	g := natstest.OpenGolden(t, "level1/bucket.txt")
	created := time.Date(2026, 12, 21, 10, 30, 0, 123456789, time.UTC)
	b := New(nil, Config{Name: Name("c1", "test"), Feed: "fab.c1.test.kv", Logger: slog.New(slog.DiscardHandler)})
	b.created, b.longestLease = created, 5*time.Second

	settings := natstest.Must(json.Marshal(b.streamConfig(3, created)))(t)
	var old jetstream.StreamConfig
	natstest.Check(t, json.Unmarshal(g.JSON("settings", settings), &old))
	if err := b.checkSettings(old); err != nil {
		t.Errorf("a bucket with the settings of level 1 is refused: %v", err)
	}

	r, ok := parseOpen(Entry{Key: bucketkey.Open, Value: g.Sample("open", nil)})
	if !ok || !r.Created.Equal(created) || r.lease() != 5*time.Second || r.level() != 1 {
		t.Errorf("the record of level 1 is read as %+v, %v", r, ok)
	}
	record, err := b.encodeOpenRecord(created)
	if want := `{"key":"b","created":"2026-12-21T10:30:00.123456789Z","lease_ms":0,"level":6,"lease":5000}`; err != nil || string(record) != want {
		t.Errorf("the record is %s, %v; want %s", record, err, want)
	}
}
