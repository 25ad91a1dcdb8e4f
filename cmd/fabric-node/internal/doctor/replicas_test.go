package doctor

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/nats-io/nats-server/v2/server"
	"github.com/nats-io/nats.go/jetstream"

	"github.com/natsfabric/natsfabric/cmd/fabric-node/internal/cli"
	"github.com/natsfabric/natsfabric/internal/natstest"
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

func TestAdviceAgainstAPair(t *testing.T) {
	natstest.Medium(t)
	for _, c := range []struct {
		name              string
		servers, replicas int
		want              string // a part of the advice; empty if there is none
	}{
		{name: "one server", servers: 1, replicas: 1},
		{name: "two servers without a fabric", servers: 2, want: "two servers"},
		{name: "two servers with one replica", servers: 2, replicas: 1, want: "two servers"},
		{name: "two servers with two replicas", servers: 2, replicas: 2, want: "two replicas"},
		{name: "three servers with two replicas", servers: 3, replicas: 2, want: "two replicas"},
		{name: "three servers with three replicas", servers: 3, replicas: 3},
	} {
		natstest.RunBubble(t, c.name, func(t *testing.T, s *natstest.Server) {
			s.Tune(func(o *server.Options) { o.Cluster.Name = "east" })
			s.Restart()
			nc := s.Connect()
			d := &doctor{App: &cli.App{}, nc: nc, ctl: nc, servers: map[string]serverInfo{}}
			d.App.Opts.Timeout = time.Second
			for i := range c.servers {
				d.servers[fmt.Sprint(i)] = serverInfo{Cluster: "east", JetStream: true}
			}

			if c.replicas == 0 {
				d.adviseNewFabric(t.Context())
			} else {
				group := &jetstream.ClusterInfo{Name: "east", Leader: "a"}
				for i := range c.replicas - 1 {
					group.Replicas = append(group.Replicas, &jetstream.PeerInfo{Name: fmt.Sprint(i), Current: true})
				}
				d.checkReplicas(t.Context(), &jetstream.StreamInfo{Config: jetstream.StreamConfig{Replicas: c.replicas}, Cluster: group})
			}

			var messages []string
			for _, f := range d.Found {
				if f.Check == "replicas" && f.label() == "advice" {
					messages = append(messages, f.Message)
				}
			}
			got := strings.Join(messages, "; ")
			if !strings.Contains(got, c.want) || c.want == "" && got != "" {
				t.Errorf("the advice is %q, want %q", got, c.want)
			}
			if worst := d.Found.worst(); worst != healthy {
				t.Errorf("the result is %v, want %v; found %v", worst, healthy, d.Found)
			}
		})
	}
}
