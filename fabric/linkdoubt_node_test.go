package fabric_test

import (
	"errors"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/nats-io/nats.go"

	"github.com/natsfabric/natsfabric/fabric"
	"github.com/natsfabric/natsfabric/internal/natstest"
)

// A process is killed whose lease is long. Until the lease has run out, the sender of a reliable message seldom
// reads the claim of the PID. Then it soon learns that the message was lost.
func TestLinkToKilled(t *testing.T) {
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		a := join(t, s, "a", leaseOf(time.Minute))
		b, link := joinLink(t, s, "b", leaseOf(time.Minute))
		await(t, a, "a", "b")
		send := func() {
			mustSendMsg(t, t.Context(), a, &fabric.Message{To: "b", Mode: fabric.Reliable})
		}
		send()
		next(t, b)
		mustFlush(t, t.Context(), a) // now b has answered on the link
		var reads atomic.Int64
		raw := s.Connect()
		natstest.Subscribe(t, raw, "$JS.API.>", func(m *nats.Msg) {
			if strings.Contains(m.Subject+string(m.Data), "c.p.b") {
				reads.Add(1)
			}
		})
		link.Sever()
		send()
		began := time.Now()
		time.Sleep(20 * time.Second)
		if n := reads.Load(); n == 0 || n > 40 {
			t.Errorf("%d reads in 20 s, want about one a second", n)
		}
		err := a.Flush(within(t, 2*time.Minute))
		if took := time.Since(began); !errors.Is(err, fabric.ErrNoPeer) || took > 65*time.Second {
			t.Errorf("Flush = %v after %v, want ErrNoPeer soon after the lease", err, took)
		}
	})
}

// A process that is only slow to answer on a link is not reported to the coordinator as gone.
func TestLinkToSlow(t *testing.T) {
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		join(t, s, "coordinator")
		a := join(t, s, "a")
		_, link := joinLink(t, s, "b")
		await(t, a, "a", "b", "coordinator")
		reports := make(chan string, 10)
		raw := s.Connect()
		natstest.Subscribe(t, raw, "fab.c.production.y.suspect.*", func(m *nats.Msg) { reports <- m.Subject + " " + string(m.Data) })
		link.Cut()
		mustSendMsg(t, t.Context(), a, &fabric.Message{To: "b", Mode: fabric.Reliable})
		time.Sleep(2 * time.Second) // after 3 s, b would give up its connection
		link.Heal()
		mustFlush(t, t.Context(), a)
		if len(reports) > 0 {
			t.Errorf("%d reports, want none; the first is %q", len(reports), <-reports)
		}
	})
}
