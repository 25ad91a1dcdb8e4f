package replicas

import (
	"reflect"
	"testing"
	"time"

	"github.com/nats-io/nats.go/jetstream"
)

func TestCount(t *testing.T) {
	type peer = jetstream.PeerInfo
	now := time.Now()
	for _, tt := range []struct {
		name      string
		leader    string
		leaderAge time.Duration // 0 if the server does not report it
		third     *peer
		present   int
		absent    []Absent
	}{
		{"a write is in flight", "a", time.Hour, &peer{Name: "c", Active: time.Millisecond, Lag: 40}, 3, nil},
		{"stopped", "a", time.Hour, &peer{Name: "c", Active: time.Second, Offline: true}, 2, []Absent{{"c", time.Second}}},
		{"crashed while idle", "a", time.Hour, &peer{Name: "c", Active: 8 * time.Second, Current: true}, 2, []Absent{{"c", 8 * time.Second}}},
		{"the leader is new", "a", time.Millisecond, &peer{Name: "c"}, 3, nil},
		{"never replied", "a", time.Minute, &peer{Name: "c"}, 2, []Absent{{"c", time.Minute}}},
		{"forgotten", "a", 0, &peer{Name: "Server name unknown at this time (peerID: yrzKKRBu)"}, 2, []Absent{{"yrzKKRBu", unknownSilence}}},
		{"unprintable", "a", 0, &peer{Name: "c\x1b"}, 2, []Absent{{"c\uFFFD", unknownSilence}}},
		{"removed", "a", time.Hour, nil, 2, nil},
		{"during an election", "", 0, &peer{Name: "c"}, 2, nil},
	} {
		group := &jetstream.ClusterInfo{Leader: tt.leader, Replicas: []*peer{{Name: "b", Current: true, Active: time.Second}}}
		if tt.leaderAge > 0 {
			group.LeaderSince = new(now.Add(-tt.leaderAge))
		}
		unassigned := 1
		if tt.third != nil {
			group.Replicas = append(group.Replicas, tt.third)
			unassigned = 0
		}

		got := Count(group, 3, now)
		if len(got.Present) != tt.present || !reflect.DeepEqual(got.Absent, tt.absent) || got.Unassigned != unassigned {
			t.Errorf("%s: got %+v, want %d present, %v absent and %d unassigned", tt.name, got, tt.present, tt.absent, unassigned)
		}
	}
}
