package fabric_test

import (
	"testing"
	"time"

	"github.com/nats-io/nats-server/v2/server"

	"github.com/natsfabric/natsfabric/fabric"
	"github.com/natsfabric/natsfabric/internal/natstest"
)

// A mailbox that is open learns of a limit that the server gets later, and says why it opens again.
func TestMailAfterNewLimit(t *testing.T) {
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		told := make(chan string, 100)
		a := join(t, s, "a", mailbox, func(c *fabric.Config) { c.Logger = linesWith(told, "WARN", "MaxRequestBatch of 100") })
		s.Tune(func(o *server.Options) { o.JetStreamLimits.MaxRequestBatch = 100 })
		s.Restart()
		time.Sleep(10 * time.Second)
		mustPost(t, a, "a", "1")
		expectMail(t, a, "1")
		if len(told) == 0 {
			t.Error("the log does not name the limit")
		}
	})
}

// A server that has the name of a cluster may still be alone.
func TestMailboxesBeforeFirstJoin(t *testing.T) {
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		s.Tune(func(o *server.Options) { o.Cluster.Name = "C1" })
		s.Restart()
		natstest.Check(t, fabric.CreateMailboxes(within(t, time.Minute), fabric.Config{Cluster: "c", NATS: s.Link().Options()}, "a"))
	})
}

// A server can limit what streams and mailboxes ask for. Durable messages go by its limits.
func TestMailWithinServerLimits(t *testing.T) {
	for name, limits := range map[string]server.JSLimitOpts{
		"max_request_batch": {MaxRequestBatch: 100},
		"max_ack_pending":   {MaxAckPending: 100},
		"duplicate_window":  {Duplicates: time.Minute},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			s := natstest.Start(t, func(o *server.Options) { o.JetStreamLimits = limits })
			a := joinAt(t, fabric.Config{PID: "a", URL: s.URL(), Mailbox: fabric.Mailbox{On: true}})
			for range 3 {
				mustPost(t, a, "a", "1")
				expectMail(t, a, "1")
			}
		})
	}
}
