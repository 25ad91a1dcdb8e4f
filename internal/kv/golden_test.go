package kv

import (
	"encoding/json"
	"log/slog"
	"testing"
	"time"

	"github.com/nats-io/nats.go/jetstream"

	"github.com/natsfabric/natsfabric/internal/natstest"
)

// TestLevelBucket holds the settings of the bucket and the record that opens it.
func TestLevelBucket(t *testing.T) {
	g := natstest.OpenGolden(t, "level1/bucket.txt")
	created := time.Date(2026, 12, 21, 10, 30, 0, 123456789, time.UTC)
	b := New(nil, Config{Name: Name("c1", "test"), Feed: "fab.c1.test.kv", Logger: slog.New(slog.DiscardHandler)})
	b.created, b.longest = created, 5*time.Second

	settings := natstest.Must(json.Marshal(b.config(3, created)))(t)
	var old jetstream.StreamConfig
	natstest.Check(t, json.Unmarshal(g.JSON("settings", settings), &old))
	if err := b.check(old); err != nil {
		t.Errorf("a bucket with the settings of level 1 is refused: %v", err)
	}

	r, ok := parseOpen(Entry{Key: KeyOpen, Value: g.Sample("open", nil)})
	if !ok || !r.Created.Equal(created) || r.lease() != 5*time.Second || r.level() != 1 {
		t.Errorf("the record of level 1 is read as %+v, %v", r, ok)
	}
	record, err := b.openRecord(created)
	if want := `{"key":"b","created":"2026-12-21T10:30:00.123456789Z","lease_ms":0,"level":2,"lease":5000}`; err != nil || string(record) != want {
		t.Errorf("the record is %s, %v; release 0.2.0 writes %s", record, err, want)
	}
}
