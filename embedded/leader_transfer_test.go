package embedded

import (
	"maps"
	"testing"

	"github.com/nats-io/nats-server/v2/server"
)

// Of five servers, a has lost its link to e.
func TestSuccessorsAreReachableReplicas(t *testing.T) {
	group := func(leader string, replicas ...string) *server.ClusterInfo {
		g := &server.ClusterInfo{Leader: leader}
		for _, name := range replicas {
			g.Replicas = append(g.Replicas, &server.PeerInfo{Name: name})
		}
		return g
	}
	lagging := group("a", "b", "c")
	lagging.Replicas[0].Lag = 1000

	got := chooseSuccessors([]server.StreamDetail{
		{Name: "WITHOUT_B", Cluster: group("a", "c", "d")},
		{Name: "LAGGING", Cluster: lagging},
		{Name: "UNREACHABLE", Cluster: group("a", "e")},
		{Name: "SINGLE", Cluster: group("a")},
		{Name: "FOLLOWED", Cluster: group("d", "a", "e"), Consumer: []*server.ConsumerInfo{{Name: "x", Cluster: group("a", "e", "d")}}},
	}, "a", []string{"b", "c", "d"})

	want := map[string]string{
		"$JS.API.STREAM.LEADER.STEPDOWN.WITHOUT_B":    "c",
		"$JS.API.STREAM.LEADER.STEPDOWN.LAGGING":      "c",
		"$JS.API.CONSUMER.LEADER.STEPDOWN.FOLLOWED.x": "d",
	}
	if !maps.Equal(got, want) {
		t.Errorf("the successors are %v, want %v", got, want)
	}
}
