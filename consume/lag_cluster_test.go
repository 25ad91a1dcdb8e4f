package consume

import (
	"context"
	"testing"
	"time"

	"github.com/nats-io/nats-server/v2/server"
	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"github.com/natsfabric/natsfabric/fabric"
	"github.com/natsfabric/natsfabric/internal/base/progress"
	"github.com/natsfabric/natsfabric/internal/natstest"
	"github.com/natsfabric/natsfabric/internal/natstest/memcluster"
)

// For some seconds after a crash, JetStream still places consumers on that server, where they
// cannot expire. The permissions of an observer allow only two names.
func TestReadLagRecoversFromACrashedServer(t *testing.T) {
	natstest.Medium(t)
	natstest.FakeTime(t, func(t *testing.T) {
		scope := fabric.Scope{Role: fabric.RoleObserver, Streams: []string{"ORDERS"}}
		allowed := natstest.Must(fabric.Config{Cluster: "c", PID: "a"}.Permissions(scope))(t).All()
		b := newClusterFixture(t, memcluster.Start(t, func(o *server.Options) {
			permissions := &server.Permissions{Publish: &server.SubjectPermission{Allow: allowed.Publish}}
			o.Users = []*server.User{{Username: "admin"}, {Username: "monitor", Password: "secret", Permissions: permissions}}
			o.NoAuthUser = "admin"
		}))
		node := b.nodeAt(0, "a", outageLease)
		b.handle(node, b.groupConfig("g"), ignoreMessage)()
		b.publish(3, 1)
		b.cluster.MoveLeaders(0)

		options := append(b.cluster.Link(0).Options(), nats.UserInfo("monitor", "secret"))
		nc := natstest.Must(nats.Connect(memcluster.URLs, options...))(t)
		defer nc.Close()
		monitor := Config{Group: "g", JetStream: natstest.JetStream(t, nc)}

		// Poll until a call has failed for each name.
		b.cluster.Kill(2)
		failures := 0
		natstest.Eventually(t, "two consumers on the crashed server", func() bool {
			if _, err := ReadLag(natstest.Within(t, 100*time.Millisecond), node, monitor); err != nil {
				failures++
			}
			return failures == 2
		})
		time.Sleep(5 * time.Second)

		if lag, err := ReadLag(natstest.Within(t, time.Minute), node, monitor); err != nil || lag.Behind != 3 {
			t.Errorf("ReadLag = %d, %v, want 3", lag.Behind, err)
		}
	})
}

// A followerPlacer is a client whose first consumers appear to be placed on a follower.
type followerPlacer struct {
	jetstream.JetStream
	left int // how many more
}

func (js *followerPlacer) CreateConsumer(ctx context.Context, stream string, cfg jetstream.ConsumerConfig) (jetstream.Consumer, error) {
	consumer, err := js.JetStream.CreateConsumer(ctx, stream, cfg)
	if err == nil && js.left > 0 {
		js.left--
		consumer.CachedInfo().Cluster.Leader = "follower"
	}
	return consumer, err
}

// Only a consumer on the leader can confirm that a filtered group has no further message. The
// command "consumer show" must not take the attempts to get one for a stall.
func TestReadLagReportsProgressOnADistantCluster(t *testing.T) {
	natstest.Medium(t)
	withCluster(t, func(t *testing.T, b *clusterFixture) {
		node := b.nodeAt(0, "a", outageLease)
		cfg := b.groupConfig("g")
		cfg.Subjects = []string{"orders.*.new"}
		b.handle(node, cfg, ignoreMessage)()
		b.publishTo("orders.0.paid")

		link := b.cluster.Link(0)
		nc := natstest.Must(nats.Connect(memcluster.URLs, link.Options()...))(t)
		defer nc.Close()
		link.Delay(170 * time.Millisecond)
		cfg.JetStream = &followerPlacer{JetStream: natstest.JetStream(t, nc), left: 12}

		err := progress.Run(natstest.Within(t, 5*time.Minute), 5*time.Second, func(ctx context.Context) error {
			_, err := ReadLag(ctx, node, cfg)
			return err
		})
		if err != nil {
			t.Errorf("ReadLag = %v, want nil", err)
		}
	})
}
