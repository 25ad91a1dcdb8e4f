package memcluster

import (
	"fmt"
	"time"
)

// Depose isolates server i, and makes the others elect new leaders at once, as in an early
// election. Server i keeps replying as the leader of what it has led, for at least 10 s.
func (c *Cluster) Depose(i int) {
	c.t.Helper()
	c.Isolate(i)

	attempt := 0
	c.await(100*time.Millisecond, func() (problem string) {
		attempt++
		for name, replicas := range c.groups() {
			if _, ok := leaderAmong(replicas); !ok && len(replicas) > 1 {
				problem = fmt.Sprintf("%s has no new leader", name)
				_ = replicas[attempt%len(replicas)].CampaignImmediately() // in turn, because one may be behind
			}
		}
		return problem
	})
}
