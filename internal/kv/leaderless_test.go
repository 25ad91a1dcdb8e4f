package kv

import (
	"testing"
	"time"

	"github.com/nats-io/nats.go/jetstream"
)

// The values are those that nats-server 2.15.3 reports. TestPrometheusNamesOutages causes both outages on real servers.
func TestStoppedCampaigning(t *testing.T) {
	replicas := func(seconds ...time.Duration) (all []*jetstream.PeerInfo) {
		for _, s := range seconds {
			all = append(all, &jetstream.PeerInfo{Active: s * time.Second})
		}
		return all
	}
	for name, tt := range map[string]struct {
		cluster *jetstream.ClusterInfo
		want    bool
	}{
		"one server":                    {nil, false},
		"a leader with dead followers":  {&jetstream.ClusterInfo{Leader: "a", Replicas: replicas(0, 0)}, false},
		"two servers down":              {&jetstream.ClusterInfo{Replicas: replicas(6, 0, 0)}, false},
		"storage limit, just reached":   {&jetstream.ClusterInfo{Replicas: replicas(7, 7, 8)}, false},
		"storage limit":                 {&jetstream.ClusterInfo{Replicas: replicas(15, 15, 16)}, true},
		"storage limit, after restarts": {&jetstream.ClusterInfo{Replicas: replicas(0, 0, 0)}, true},
	} {
		if got := stoppedCampaigning(tt.cluster); got != tt.want {
			t.Errorf("%s: got %v, want %v", name, got, tt.want)
		}
	}
}
