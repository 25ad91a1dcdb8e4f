package contract

import (
	"context"
	"errors"
	"testing"
	"time"

	"github.com/nats-io/nats.go"

	"github.com/natsfabric/natsfabric/fabric"
	"github.com/natsfabric/natsfabric/internal/natstest"
	"github.com/natsfabric/natsfabric/internal/natstest/deploytest"
	"github.com/natsfabric/natsfabric/internal/natstest/memcluster"
)

func TestErrgroupServiceLosesNothingInADeploy(t *testing.T) {
	natstest.Medium(t)
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		deployErrgroupService(t, s.Connect(), 1, func(int) []nats.Option { return s.Link().Options() })
	})
}

func TestErrgroupServiceLosesNothingOnThreeServers(t *testing.T) {
	natstest.Long(t)
	memcluster.Bubble(t, func(t *testing.T, c *memcluster.Cluster) {
		c.Delay(2 * time.Millisecond) // so that messages cross an unsubscribe
		deployErrgroupService(t, c.Connect(0), 3, func(i int) []nats.Option { return c.Link(i % 3).Options() })
	})
}

// deployErrgroupService restarts three busy replicas twice. connect returns the options for the
// i-th connection.
func deployErrgroupService(t *testing.T, nc *nats.Conn, servers int, connect func(i int) []nats.Option) {
	js := natstest.JetStream(t, nc)
	ledger := deploytest.NewLedger(t, js, servers)
	connections := 0
	config := func(pid fabric.PID) fabric.Config {
		connections++
		return fabric.Config{Cluster: "c", PID: pid, NATS: connect(connections), Replicas: servers, Logger: natstest.Logger(t, string(pid))}
	}
	start := func(pid fabric.PID) (stop func()) {
		ctx, cancel := context.WithCancel(t.Context())
		cfg := config(pid)
		result := natstest.Go(func() error { return deploytest.Replica(ctx, cfg, ledger.Done) })
		time.Sleep(2130 * time.Millisecond)
		return func() {
			cancel()
			if err := natstest.AwaitWithin(t, 5*time.Second, "the stop", result); !errors.Is(err, context.Canceled) {
				t.Errorf("%s has returned %v, want the cause of its context", pid, err)
			}
		}
	}

	replicas := []fabric.PID{"web-0", "web-1", "web-2"}
	stops := map[fabric.PID]func(){}
	for _, pid := range replicas {
		stops[pid] = start(pid)
	}
	stopLoad := ledger.StartLoad(js, func(pid fabric.PID) *fabric.Node {
		client := natstest.Must(fabric.Join(t.Context(), config(pid)))(t)
		t.Cleanup(func() { _ = client.Leave(t.Context()) }) // its messages may have failed
		return client
	}, replicas)
	time.Sleep(time.Second)

	for range 2 {
		for _, pid := range replicas {
			stops[pid]()
			stops[pid] = start(pid)
		}
	}

	stopLoad()
	time.Sleep(5 * time.Second)
	for _, stop := range stops {
		stop()
	}
	ledger.Check()
}
