package status_test

import (
	"context"
	"log/slog"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/natsfabric/natsfabric/fabric"
	"github.com/natsfabric/natsfabric/internal/natstest"
	"github.com/natsfabric/natsfabric/status"
)

func TestUnreadInboxIsReported(t *testing.T) {
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		var warnings atomic.Int64
		sender := join(t, s.Link(), "sender")
		join(t, s.Link(), "off", withoutInbox)
		join(t, s.Link(), "drops", func(c *fabric.Config) { c.Inbox.OnFull = fabric.DropNewest })
		idle := join(t, s.Link(), "idle", func(c *fabric.Config) {
			c.Logger = natstest.OnLog(func(r slog.Record) {
				if r.Level == slog.LevelWarn && strings.Contains(r.Message, "Inbox.Off") {
					warnings.Add(1)
				}
			})
		})
		check := func(when string, mode fabric.Mode, wantProblems int, wantWarnings int64) {
			t.Helper()
			time.Sleep(time.Second)
			natstest.Check(t, sender.SendMsg(t.Context(), &fabric.Message{To: fabric.Everyone, Mode: mode}))
			time.Sleep(16 * time.Second)

			f := natstest.Must(status.Read(t.Context(), status.Config{Conn: s.Connect(), Cluster: "shop", Ask: time.Second}))(t)
			if len(f.Problems) != wantProblems || warnings.Load() != wantWarnings {
				t.Errorf("%s: %s and %d warnings, want %d problems and %d", when, text(t, f.Problems), warnings.Load(), wantProblems, wantWarnings)
			}
			for _, p := range f.Problems {
				if p.Code != status.CodeInboxUnread || p.PID != "idle" || !strings.Contains(p.Fix, "Inbox.Off") {
					t.Errorf("%s: %s, want the unread inbox of idle", when, text(t, p))
				}
			}
		}

		check("Fast blocks nobody", fabric.Fast, 0, 0)
		check("a Standard broadcast blocks nobody", fabric.Standard, 0, 0)
		check("nothing has ever received", fabric.Reliable, 1, 1)
		ctx, stop := context.WithCancel(t.Context())
		go idle.Handle(ctx, 1, func(context.Context, *fabric.Message) ([]byte, error) { return nil, nil })
		check("with a handler", fabric.Reliable, 0, 1)
		stop()
		check("the handler has stopped", fabric.Reliable, 1, 2)
	})
}
