package random

import (
	"testing"
	"time"

	"github.com/nats-io/nats-server/v2/server"
	"github.com/nats-io/nats.go"

	"github.com/natsfabric/natsfabric/fabric"
	"github.com/natsfabric/natsfabric/internal/natstest"
)

// servers are the NATS of a run: a singleServer, or a cluster. Only their own faults know which.
type servers interface {
	// newLink returns the network path of a new process, and makes cfg connect over it. onWrite
	// gets all bytes that the process sends.
	newLink(d *dice, cfg *fabric.Config, onWrite func([]byte)) *natstest.Link
	// connect returns a plain client, which reconnects without end.
	connect() *nats.Conn
	// replicas returns how many replicas the streams of the test have.
	replicas() int
	// placeLeaders runs when the first processes have created the fabric's streams.
	placeLeaders()
}

// withServers calls f in fake time, with the servers of the plan.
func (p plan) withServers(t *testing.T, f func(*testing.T, servers)) {
	tune := func(o *server.Options) {
		if p.hasMailboxes() {
			o.MaxPayload = maxPayload
		}
	}

	if p.cluster != nil {
		natstest.FakeTime(t, func(t *testing.T) { f(t, p.cluster.start(t, tune)) })
		return
	}
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		s.Reload(tune)
		f(t, singleServer{s})
	})
}

type singleServer struct{ *natstest.Server }

// singleServer is for the faults that only a plan with one server has.
func (r *run) singleServer() singleServer { return r.servers.(singleServer) }

func (s singleServer) newLink(_ *dice, cfg *fabric.Config, onWrite func([]byte)) *natstest.Link {
	link := s.Link()
	cfg.NATS = []nats.Option{nats.InProcessServer(link.Tap(onWrite))}
	return link
}

func (s singleServer) connect() *nats.Conn {
	return s.Connect(nats.ReconnectWait(100*time.Millisecond), nats.MaxReconnects(-1))
}

func (singleServer) replicas() int { return 1 }

func (singleServer) placeLeaders() {}
