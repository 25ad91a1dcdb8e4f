package status_test

import (
	"testing"
	"time"

	"github.com/natsfabric/natsfabric/fabric"
	"github.com/natsfabric/natsfabric/internal/natstest"
	"github.com/natsfabric/natsfabric/status"
)

func TestBlockedMailboxIsReported(t *testing.T) {
	natstest.Medium(t)
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		node := join(t, s.Link(), "stock", func(c *fabric.Config) { c.Mailbox = fabric.Mailbox{On: true, InFlight: 1} })
		send := func() {
			natstest.Check(t, node.SendMsg(t.Context(), &fabric.Message{To: "stock", Mode: fabric.Durable}))
		}
		checkAfter := func(wait time.Duration, when string, want int) {
			t.Helper()
			time.Sleep(wait)
			f := natstest.Must(status.Read(t.Context(), status.Config{Conn: s.Connect(), Cluster: "shop", Ask: time.Second}))(t)
			if len(f.Problems) != want {
				t.Errorf("%s: %s, want %d problems", when, text(t, f.Problems), want)
			}
			for _, p := range f.Problems {
				if p.Code != status.CodeMailUndelivered || p.PID != "stock" {
					t.Errorf("%s: %s, want the mailbox of stock", when, text(t, p))
				}
			}
		}

		send()
		m := natstest.Must(node.Receive(t.Context()))(t)
		checkAfter(3*time.Minute, "nothing waits for the slow message", 0)
		send()
		send()
		checkAfter(0, "two messages wait for it", 1)
		natstest.Check(t, m.Done(t.Context(), nil))
		checkAfter(time.Minute, "one waits for the next, but not for long", 0)
	})
}
