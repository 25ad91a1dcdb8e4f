package tests

import (
	"os/exec"
	"strings"
	"testing"
	"time"

	"github.com/natsfabric/natsfabric/internal/natstest"
)

// nats-server 2.11.0 to 2.11.3 answer with the newest records for a time before the first one. The history must
// still have what happened, and no members before the fabric began.
func TestHistoryOnOldServers(t *testing.T) {
	natstest.Campaign(t)
	c := natstest.StartSetup(t, 1, natstest.Setup{Versions: []string{"2.11.3"}})
	join(t, c.URL(), "web-1")
	history := func(args ...string) (string, error) {
		args = append([]string{"history", "-k", "t", "-s", c.URL()}, args...)
		out, err := exec.CommandContext(t.Context(), fabricNode(t), args...).CombinedOutput()
		return string(out), err
	}
	until(t, func() error {
		out, err := history()
		return unless(strings.Contains(out, "web-1 joined"), "the history lacks the join: %v, %s", err, out)
	})
	out, err := history("--at", time.Now().Add(-time.Hour).Format(time.RFC3339))
	if err == nil || !strings.Contains(out, "nothing is recorded of that time") {
		t.Errorf("an hour before the fabric began: %v, %s", err, out)
	}
}
