package routine

import (
	"context"
	"fmt"
	"log/slog"
	"math/rand/v2"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/natsfabric/natsfabric/balance"
	"github.com/natsfabric/natsfabric/fabric"
	"github.com/natsfabric/natsfabric/internal/natstest"
	"github.com/natsfabric/natsfabric/internal/natstest/memcluster"
)

// Each host runs a server and two members of a strict group, and nothing else. With -v, the test
// prints the figures of docs/reference/benchmarks.md.
func TestPartitionsAfterALostHost(t *testing.T) {
	natstest.Medium(t)
	powerOff, kill := (*memcluster.Cluster).PowerOff, (*memcluster.Cluster).Kill
	for i, row := range []struct {
		name  string
		loss  hostLoss
		lease time.Duration
		limit time.Duration
	}{
		{"silent follower", hostLoss{end: powerOff, leader: 1}, lease, failoverTimeout},
		{"silent follower", hostLoss{end: powerOff, leader: 1}, fabric.DefaultLease, fabric.DefaultLease * 17 / 10},
		{"silent leader", hostLoss{end: powerOff, leader: faultyHost}, lease, 2*lease + maxElectionTime},
		{"closed follower", hostLoss{end: kill, leader: 1}, lease, lease + 3*time.Second},
		{"closed follower", hostLoss{end: kill, leader: 1}, fabric.DefaultLease, fabric.DefaultLease + 3*time.Second},
		{"closed leader", hostLoss{end: kill, leader: faultyHost}, lease, 2*lease + maxElectionTime},
	} {
		t.Run(fmt.Sprintf("%s/%v", row.name, row.lease), func(t *testing.T) {
			if i > 0 {
				natstest.Slow(t)
			}

			var idle, election time.Duration
			memcluster.Bubble(t, func(t *testing.T, servers *memcluster.Cluster) {
				idle, election = partitionsIdleAfter(t, servers, row.loss, row.lease)
			})
			if election > maxElectionTime {
				reportLongOutage(t)
				return
			}

			t.Logf("all partitions work again after %v", idle.Round(100*time.Millisecond))
			if idle > row.limit {
				t.Errorf("partitions were idle for %v, want at most %v", idle, row.limit)
			}
		})
	}
}

// partitionsIdleAfter returns how long it takes until the remaining members have all partitions,
// and how much of that the servers need for their election.
func partitionsIdleAfter(t *testing.T, servers *memcluster.Cluster, loss hostLoss, lease time.Duration) (idle, election time.Duration) {
	var lostLinks []*memcluster.Link
	var holders [partitions]atomic.Int32
	var onSurvivors atomic.Int32
	for i := range 2 * memcluster.Size { // the first member is the coordinator
		host := i % memcluster.Size
		link := servers.Link(host)
		if host == faultyHost {
			lostLinks = append(lostLinks, link)
		}
		node := natstest.Must(fabric.Join(t.Context(), fabric.Config{
			Cluster: "routine", PID: replicaPID(i), Lease: lease,
			URL: memcluster.URLs, NATS: link.Options(), Logger: slog.New(slog.DiscardHandler),
		}))(t)

		var run sync.WaitGroup
		t.Cleanup(func() {
			node.Leave(natstest.Within(t, lease))
			run.Wait()
		})
		cfg := balance.Config{Group: "tenants", Partitions: partitions, Mode: balance.StrictIndex}
		run.Go(func() {
			balance.Run(t.Context(), node, cfg, func(ctx context.Context, task *balance.Task) error {
				if n := holders[task.Index()].Add(1); n > 1 {
					t.Errorf("partition %d has %d holders, want 1", task.Index(), n)
				}
				defer holders[task.Index()].Add(-1)
				if host != faultyHost {
					onSurvivors.Add(1)
					defer onSurvivors.Add(-1)
				}
				<-ctx.Done()
				return nil
			})
		})
	}
	servers.MoveLeaders(loss.leader)
	time.Sleep(5*time.Second + rand.N(lease/4)) // any time between two renewals

	lostAt := time.Now()
	for _, link := range lostLinks {
		link.Cut()
	}
	election = replaceLeaders(servers, loss.endServer)
	natstest.Eventually(t, "the remaining members to have all partitions", func() bool { return onSurvivors.Load() == partitions })
	return time.Since(lostAt), election
}
