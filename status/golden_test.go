package status

import (
	"encoding/json"
	"testing"
	"time"

	"github.com/natsfabric/natsfabric/consume"
	"github.com/natsfabric/natsfabric/internal/coordination/lease"
	"github.com/natsfabric/natsfabric/internal/coordination/record/consumerecord"
	"github.com/natsfabric/natsfabric/internal/natstest"
)

// Processes of other releases write these records, so their fields keep their names.
func TestGoldenLevel4(t *testing.T) {
	g := natstest.OpenGolden(t, "level4/status.txt")
	at := time.Date(2026, 12, 24, 18, 0, 0, 0, time.UTC)
	for name, record := range map[string]any{
		"dead-pid": lease.PIDRecord{Key: "c.p.a", State: "dead", PID: "a", Inc: 7, Since: at, Joined: at.Add(-time.Hour), Renewed: at.Add(-5 * time.Second)},
		"report": consumerecord.Report{
			Key: consumerecord.ReportKey("a", "g"), PID: "a", Inc: 7, Group: "g", Stream: "ORDERS", Partitions: 32, Skip: &consumerecord.Stuck{Sequence: 9}, SkipRequested: true,
			AutoSkip: &consumerecord.Stuck{Sequence: 5}, Failing: &consumerecord.Failing{Operation: consumerecord.FailingRead, Error: "no", Since: at}, Lost: 15, PossiblyLost: 2, LostAt: at,
		},
		"audit":     consumerecord.Audit{Created: at, Seq: 9, Invalid: 2, LastInvalid: 7},
		"dismissal": consumerecord.Dismissal{Invalid: 2, LostAt: map[string]time.Time{"a": at}},
		"skip":      consume.Skip{Sequence: 9, Requested: true},
	} {
		g.JSON(name, natstest.Must(json.Marshal(record))(t))
	}
}
