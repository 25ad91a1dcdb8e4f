package status

import (
	"encoding/json"
	"testing"
	"time"

	"github.com/natsfabric/natsfabric/internal/lease"
	"github.com/natsfabric/natsfabric/internal/natstest"
)

// Processes of other releases write these records, so their fields keep their names.
func TestGoldenLevel4(t *testing.T) {
	g := natstest.OpenGolden(t, "level4/status.txt")
	at := time.Date(2026, 12, 24, 18, 0, 0, 0, time.UTC)
	for name, record := range map[string]any{
		"dead-pid": lease.PIDRecord{Key: "c.p.a", State: "dead", PID: "a", Inc: 7, Since: at, Joined: at.Add(-time.Hour), Renewed: at.Add(-5 * time.Second)},
	} {
		g.JSON(name, natstest.Must(json.Marshal(record))(t))
	}
}
