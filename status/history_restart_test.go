package status_test

import (
	"testing"
	"time"

	"github.com/natsfabric/natsfabric/election"
	"github.com/natsfabric/natsfabric/fabric"
	"github.com/natsfabric/natsfabric/internal/natstest"
	"github.com/natsfabric/natsfabric/internal/natstest/memcluster"
	"github.com/natsfabric/natsfabric/status"
)

// The recorder's source stops with the server that leads the bucket, and the recorder takes at
// least 10 s to notice that. Meanwhile each term replaces the record of the one before.
func TestHistoryReportsTermsThatARestartHasSkipped(t *testing.T) {
	natstest.Long(t)
	memcluster.Bubble(t, func(t *testing.T, c *memcluster.Cluster) {
		began := time.Now()
		node := natstest.Must(fabric.Join(t.Context(), fabric.Config{
			Cluster: "c", PID: "a", Lease: 30 * time.Second, URL: memcluster.URLs, NATS: c.Link(1).Options(), Logger: natstest.Logger(t, "a"),
		}))(t)
		defer node.Leave(t.Context())
		billing := natstest.Must(election.New(node, election.Config{Name: "billing"}))(t)

		// Server 0 leads the bucket, and another one the recorder.
		time.Sleep(time.Second)
		c.MoveLeaders(0)
		natstest.Request(t, c.Connect(1), "$JS.API.STREAM.LEADER.STEPDOWN.fab_c_production_history", nil)
		time.Sleep(30 * time.Second)

		const terms = 12
		for i := range terms {
			term := natstest.Must(billing.Campaign(t.Context()))(t)
			time.Sleep(time.Second)
			if i == 1 {
				c.Stop(0)
				time.Sleep(time.Second)
				c.Start(0)
			}
			time.Sleep(2 * time.Second)
			natstest.Check(t, term.Resign(t.Context()))
		}

		recorded, notices := 0, 0
		for e, err := range status.History(t.Context(), began, status.Config{Node: node}) {
			natstest.Check(t, err)
			if e.Type == status.Leader && e.PID != "" {
				recorded++
			}
			if e.Type == status.Missing && e.Name == "billing" {
				notices++
			}
		}
		if recorded == terms {
			t.Skip("the recorder has missed no term")
		}
		if notices != 1 {
			t.Errorf("the history has %d of %d terms, and %d notices of missing ones, want 1", recorded, terms, notices)
		}
	})
}
