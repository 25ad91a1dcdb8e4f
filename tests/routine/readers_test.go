package routine

import (
	"fmt"
	"slices"
	"strings"

	"github.com/natsfabric/natsfabric/internal/natstest"
	"github.com/natsfabric/natsfabric/internal/natstest/memcluster"
)

// busiestReaderServer returns the server with the most JetStream consumers that the group's members
// read through another server. Only missing heartbeats tell those members of its crash. The servers
// place consumers at random, so a fixed server would often have none.
func (s *system) busiestReaderServer() int {
	ctx := natstest.Within(s.t, callTimeout)
	stream := natstest.Must(s.callers[thirdHost].js.Stream(ctx, orderStream))(s.t)

	readers := make([]int, memcluster.Size)
	consumers := stream.ListConsumers(ctx)
	for info := range consumers.Info() {
		var server int
		natstest.Must(fmt.Sscanf(info.Cluster.Leader, "s%d", &server))(s.t)
		for i := range replicaCount {
			isReader := strings.Contains(info.Config.Description, string(replicaPID(i)))
			if isReader && s.replica(i).groupServer != server {
				readers[server]++
			}
		}
	}
	natstest.Check(s.t, consumers.Err())

	s.t.Logf("the servers have %v consumers that are read through another server", readers)
	return slices.Index(readers, slices.Max(readers))
}
