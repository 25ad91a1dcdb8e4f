package embedded

import (
	"log/slog"
	"strings"
	"sync/atomic"
	"testing"

	"github.com/nats-io/nats-server/v2/server"
	"github.com/nats-io/nats.go"

	"github.com/natsfabric/natsfabric/internal/nats/servercreds"
	"github.com/natsfabric/natsfabric/internal/natstest"
)

// The peer has dropped the subscription that it got before it had the account.
func TestHeartbeatsOfAPeerThatAddsTheAccountLate(t *testing.T) {
	natstest.Medium(t)
	t.Parallel()
	var dropped atomic.Bool
	log := natstest.OnLog(func(r slog.Record) {
		if strings.Contains(r.Message, "Unknown account") && strings.Contains(r.Message, heartbeatSubject) {
			dropped.Store(true)
		}
	})
	startServer := func(routes string) *server.Server {
		auth := &authenticator{}
		o := &server.Options{
			Host: loopback, Port: server.RANDOM_PORT, NoSigs: true, CustomClientAuthentication: auth,
			Cluster: server.ClusterOpts{Name: "c", Host: loopback, Port: server.RANDOM_PORT},
		}
		if routes != "" {
			o.Routes = server.RoutesFromStr(routes)
		}
		srv := natstest.Must(server.NewServer(o))(t)
		auth.system.Store(srv)
		srv.SetLogger(&serverLogger{log: log}, false, false)
		srv.Start()
		t.Cleanup(srv.Shutdown)
		natstest.Eventually(t, "a route listener", func() bool { return srv.ClusterAddr() != nil })
		return srv
	}
	startHeartbeats := func(srv *server.Server) *heartbeats {
		connectAs := func(user string) *nats.Conn {
			return natstest.Dial(t, "", nats.InProcessServer(srv), nats.UserInfo(user, ""), nats.NoEcho())
		}
		return natstest.Must(newHeartbeats(srv.ID(), connectAs(heartbeatUser), connectAs(servercreds.SystemUser)))(t)
	}

	first := startServer("")
	startHeartbeats(first)
	third := startHeartbeats(first)
	third.serverID = "a third server"
	peer := startServer("nats://" + first.ClusterAddr().String())
	natstest.Eventually(t, "a dropped subscription", func() bool {
		third.send()
		return dropped.Load()
	})
	third.conn.Close()

	sender := startHeartbeats(peer)
	natstest.Eventually(t, "the subscription on the peer", func() bool {
		sender.send()
		return registerHeartbeatAccount(peer).SubscriptionInterest(heartbeatSubject)
	})
}
