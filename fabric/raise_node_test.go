package fabric_test

import (
	"sync"
	"testing"
	"time"

	"github.com/nats-io/nats.go"

	"github.com/natsfabric/natsfabric/fabric"
	"github.com/natsfabric/natsfabric/internal/natstest"
)

// A server can be so busy that it answers none of Raise's requests in time, the first time it is asked.
func TestRaiseOnASlowServer(t *testing.T) {
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		a := join(t, s, "a")
		var asked sync.Map
		s.Desk(func(m *nats.Msg) bool {
			_, again := asked.LoadOrStore(m.Subject+string(m.Data), true)
			return !again
		})
		cfg := fabric.Config{Cluster: "c", PID: "admin", Domain: natstest.DeskDomain, NATS: s.Link().Options()}
		natstest.Check(t, fabric.Raise(within(t, time.Hour), cfg, 2, false))
		leave(t, a)
	})
}
