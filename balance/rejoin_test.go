package balance

import (
	"log/slog"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/natsfabric/natsfabric/internal/natstest"
)

func TestRejoinNeedsAChosenPID(t *testing.T) {
	for name, tt := range map[string]struct {
		pid         string
		wantTotal   int
		wantWarning bool
	}{
		"chosen": {"b", 2, false},
		"random": {"", 1, true},
	} {
		natstest.RunBubble(t, name, func(t *testing.T, s *natstest.Server) {
			var warned atomic.Bool
			logger := natstest.OnLog(func(r slog.Record) {
				if r.Level == slog.LevelWarn && strings.Contains(r.Message, "Rejoin") {
					warned.Store(true)
				}
			})
			a, node := joinGroup(t, s, "a", Config{}), nodeOn(t, s.Link(), tt.pid)
			natstest.Must(Join(t.Context(), node, Config{Group: "g", Rejoin: time.Hour, Logger: logger}))(t)
			natstest.Check(t, node.Leave(t.Context()))
			time.Sleep(2 * time.Second)

			if total := a.Share().Total; total != tt.wantTotal || warned.Load() != tt.wantWarning {
				t.Errorf("total = %d, warned = %t, want %d, %t", total, warned.Load(), tt.wantTotal, tt.wantWarning)
			}
			leaveGroup(t, a)
		})
	}
}
