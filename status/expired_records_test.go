package status_test

import (
	"encoding/json"
	"testing"
	"time"

	"github.com/natsfabric/natsfabric/internal/coordination/inside"
	"github.com/natsfabric/natsfabric/internal/coordination/record/consumerecord"
	"github.com/natsfabric/natsfabric/internal/coordination/record/overduerecord"
	"github.com/natsfabric/natsfabric/internal/natstest"
)

// A process reports hung work and a consumer group, withdraws both reports, and keeps running.
func TestWithdrawnReportsStayAwayAfterAServerCrash(t *testing.T) {
	natstest.Gate(t)
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		node := joinForHours(t, s, "a")
		bucket := inside.Host(node).Session.Bucket()
		store := func(key string, ttl time.Duration, value []byte) {
			natstest.Check(t, bucket.Update(t.Context(), key, ttl, func([]byte) ([]byte, error) { return value, nil }))
		}
		overdue := overduerecord.New("a", node.Incarnation(), "", nil)
		overdue.Work = []overduerecord.Work{{Name: "billing", Hung: true}}
		report := consumerecord.Report{Key: consumerecord.ReportKey("a", "bills"), PID: "a", Group: "bills", Stream: "ORDERS"}
		store(overdue.Key, overduerecord.TTL, natstest.Must(json.Marshal(overdue))(t))
		store(report.Key, consumerecord.ReportTTL, natstest.Must(json.Marshal(report))(t))
		if f := readShop(t, s); len(f.Problems) == 0 || len(f.Streams) == 0 {
			t.Fatalf("the problems and consumer groups are %s, want both", text(t, []any{f.Problems, f.Streams}))
		}
		store(overdue.Key, overduerecord.TTL, nil)
		store(report.Key, consumerecord.ReportTTL, nil)

		expireAndCrash(s)
		f := readShop(t, s)
		if len(f.Problems) > 0 {
			t.Errorf("the problems are %s, want none", text(t, f.Problems))
		}
		if len(f.Streams) > 0 {
			t.Errorf("the consumer groups are %s, want none", text(t, f.Streams))
		}
	})
}
