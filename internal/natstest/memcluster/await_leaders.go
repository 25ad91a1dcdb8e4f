package memcluster

import "fmt"

// AwaitLeaders waits until each Raft group has a leader that all its replicas know, or fails the
// test. Unlike [Cluster.AwaitReady], it does not wait for the servers' health checks, which can
// fail for a minute after a split, while JetStream works.
func (c *Cluster) AwaitLeaders() {
	c.t.Helper()
	c.await(pollInterval, func() (problem string) {
		for name, replicas := range c.groups() {
			if _, ok := leaderAmong(replicas); !ok {
				return name + " has no leader"
			}
			for _, r := range replicas {
				if r.Leaderless() {
					return fmt.Sprintf("the replica of %s on server %d knows no leader", name, r.server)
				}
			}
		}
		return ""
	})
}
