package kv

import (
	"errors"
	"log/slog"
	"testing"
	"time"

	"github.com/nats-io/nats.go"

	"github.com/natsfabric/natsfabric/internal/natstest"
	"github.com/natsfabric/natsfabric/internal/protocol/bucketkey"
)

// For a time before the first record, nats-server 2.11.0 to 2.11.3 answer with the newest records.
func TestLastBeforeTheFirstRecord(t *testing.T) {
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		nc, stored := s.Connect(), time.Now()
		natstest.Subscribe(t, nc, "$JS.API.DIRECT.GET.old_history", func(m *nats.Msg) {
			m.RespondMsg(&nats.Msg{Data: []byte("{}"), Header: nats.Header{
				"Nats-Subject": {"$KV.old.b"}, "Nats-Sequence": {"1"}, "Nats-Time-Stamp": {stored.Format(time.RFC3339Nano)},
			}})
			m.RespondMsg(&nats.Msg{Header: nats.Header{"Status": {"204"}}})
		})
		b := New(nc, Config{Name: "old", Logger: slog.New(slog.DiscardHandler)})
		if all, err := b.History().Last(t.Context(), stored, bucketkey.Open); len(all) != 1 || err != nil {
			t.Errorf("at the time of the record: %v, %v", all, err)
		}
		if all, err := b.History().Last(t.Context(), stored.Add(-time.Hour), bucketkey.Open); !errors.Is(err, ErrNotRecorded) {
			t.Errorf("an hour before: %v, %v", all, err)
		}
	})
}
