package view

import (
	"strings"
	"testing"
	"time"

	"github.com/natsfabric/natsfabric/cmd/fabric-node/internal/exit"
)

// --at is a usage error or a time. A time of day is within the last two days, because the clock
// may have skipped it once.
func FuzzParseAt(f *testing.F) {
	for _, text := range []string{"03:12", "23:59:59", "24:00", "2026-12-24 03:12", "2026-02-30", "2026-12-24T03:12:00+01:00"} {
		f.Add(text)
	}
	f.Fuzz(func(t *testing.T, text string) {
		now := time.Date(2026, 10, 25, 12, 0, 0, 0, time.UTC)
		at, err := parseAtFlag(text, now)
		if err != nil {
			if got := exit.Code(err); got != exit.Usage {
				t.Errorf("--at %q has the exit code %d, want %d", text, got, exit.Usage)
			}
			return
		}
		isTimeOfDay := strings.Contains(text, ":") && !strings.Contains(text, "-")
		if ago := now.Sub(at); isTimeOfDay && (ago < 0 || ago > 48*time.Hour) {
			t.Errorf("--at %q is %v ago, want at most two days", text, ago)
		}
	})
}
