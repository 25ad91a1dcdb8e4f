package lease

import (
	"testing"

	"github.com/natsfabric/natsfabric/internal/natstest"
)

// Processes of different releases compare their checksums, so the algorithm must not change.
func TestGoldenSessionWithCluster(t *testing.T) {
	g := natstest.OpenGolden(t, "level6/clusters.txt")
	want := clusterIDOf("east")
	stored := g.JSON("cluster", encode(Report{Cluster: want}))
	if got := ParseReport(stored).Cluster; got != want {
		t.Errorf("Cluster of %s = %q, want %q", stored, got, want)
	}
}
