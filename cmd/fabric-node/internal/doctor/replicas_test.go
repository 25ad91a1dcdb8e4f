package doctor

import (
	"strings"
	"testing"
	"time"

	"github.com/nats-io/nats.go/jetstream"
)

func TestStreamHealth(t *testing.T) {
	busy := &jetstream.PeerInfo{Name: "b", Active: time.Millisecond, Lag: 30}
	for want, followers := range map[string][]*jetstream.PeerInfo{
		"":                 {busy, {Name: "c", Active: time.Second, Current: true}},
		"c is unreachable": {busy, {Name: "c", Active: time.Minute}},
		"c is behind":      {busy, {Name: "c", Active: time.Second, Lag: 50_000}},
		"only 2 of its 3":  {busy},
	} {
		d := &doctor{}
		info := &jetstream.StreamInfo{Config: jetstream.StreamConfig{Replicas: 3}, Cluster: &jetstream.ClusterInfo{Leader: "a", Replicas: followers}}
		ok := d.checkStreamHealth("replicas", "the bucket", "", info)
		if ok != (want == "") || !ok && (len(d.Found) != 1 || !strings.Contains(d.Found[0].Message, want)) {
			t.Errorf("found %v, want %q", d.Found, want)
		}
	}
}
