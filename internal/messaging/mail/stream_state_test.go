package mail

import (
	"math"
	"testing"
	"time"

	"github.com/natsfabric/natsfabric/internal/kv"
	"github.com/natsfabric/natsfabric/internal/natstest"
	"github.com/natsfabric/natsfabric/internal/natstest/memcluster"
)

// A purge ends at the stream's last sequence, so an outdated one would leave dead letters behind.
func TestPurgeDeadRejectsACutOffLeader(t *testing.T) {
	natstest.Medium(t)
	const cutOff = 2
	memcluster.Bubble(t, func(t *testing.T, c *memcluster.Cluster) {
		cfg := testConfig()
		cfg.Replicas = memcluster.Size
		store := New(c.Connect(cutOff), cfg)
		natstest.Check(t, store.Open(natstest.Within(t, time.Minute), true))
		c.MoveLeaders(cutOff)
		c.Isolate(cutOff)
		time.Sleep(4 * time.Second)

		if err := store.PurgeDead(natstest.Within(t, time.Second), math.MaxUint64); !kv.IsNoLeader(err) {
			t.Errorf("PurgeDead = %v, want it to name the missing majority", err)
		}
	})
}
