package stalereads

import (
	"context"
	"log/slog"
	"strings"
	"testing"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"github.com/natsfabric/natsfabric/balance"
	"github.com/natsfabric/natsfabric/consume"
	"github.com/natsfabric/natsfabric/election"
	"github.com/natsfabric/natsfabric/fabric"
	"github.com/natsfabric/natsfabric/internal/nats/streamcopy"
	"github.com/natsfabric/natsfabric/internal/natstest"
	"github.com/natsfabric/natsfabric/internal/natstest/memcluster"
	"github.com/natsfabric/natsfabric/lock"
	"github.com/natsfabric/natsfabric/values"
)

const (
	workerServer   = 0
	observerServer = 2

	bucketName = "fab_shop_production"
)

// idleGroup has no members, so its backlog is all that its stream has.
var idleGroup = groupConfig("idle")

func groupConfig(name string) consume.Config {
	return consume.Config{Stream: "ORDERS", Group: name, KeyToken: 2}
}

// A system is a fabric on three servers, with the clients that change it and those that read it.
type system struct {
	*memcluster.Cluster
	t *testing.T

	worker *fabric.Node
	js     jetstream.JetStream // on the worker's server

	observer *fabric.Node
	nc       *nats.Conn   // on the observer's server
	consumer *fabric.Node // reads streams through the observer's server, and the bucket through another
}

func newSystem(t *testing.T, c *memcluster.Cluster) *system {
	s := &system{Cluster: c, t: t, js: natstest.JetStream(t, c.Connect(workerServer)), nc: c.Connect(observerServer)}
	natstest.CreateStream(t, s.js, jetstream.StreamConfig{
		Name: "ORDERS", Subjects: []string{"orders.*"}, Replicas: memcluster.Size,
		Metadata: map[string]string{string(streamcopy.Restore) + "_sequence": "0"}, // an unused copy
	})

	s.worker = join(t, fabric.Config{PID: "worker", NATS: c.Link(workerServer).Options(), Mailbox: fabric.Mailbox{On: true}})
	s.observer = join(t, fabric.Config{PID: "observer", NATS: c.Link(observerServer).Options(), Passive: true})
	s.consumer = join(t, fabric.Config{PID: "consumer", NATS: c.RotatingLink(observerServer - 1).Options()})
	natstest.Check(t, createGroup(s.ctx(), s.worker, idleGroup))

	// A replica without a leader is silent until it is 10 s old.
	time.Sleep(11 * time.Second)
	return s
}

func (s *system) ctx() context.Context { return natstest.Within(s.t, time.Minute) }

func join(t *testing.T, cfg fabric.Config) *fabric.Node {
	t.Helper()
	cfg.Cluster = "shop"
	cfg.URL = memcluster.URLs
	cfg.Lease = time.Minute // outlasts every election
	cfg.Logger = slog.New(slog.DiscardHandler)

	node := natstest.Must(fabric.Join(natstest.Within(t, time.Minute), cfg))(t)
	t.Cleanup(func() { node.Leave(natstest.Within(t, time.Minute)) })
	return node
}

// createGroup creates a consumer group without members.
func createGroup(ctx context.Context, node *fabric.Node, cfg consume.Config) error {
	member, err := consume.Join(ctx, node, cfg)
	if err != nil {
		return err
	}
	return member.Leave(ctx)
}

// createObjects creates one of each thing that the calls read. A server that is cut off lacks them.
func (s *system) createObjects() {
	t, ctx := s.t, s.ctx()
	natstest.Must(s.js.Publish(ctx, "orders.a", nil))(t)
	natstest.Must(s.js.Publish(ctx, s.subjectIn(bucketName+"_mail"), nil))(t)
	natstest.Must(s.js.Publish(ctx, s.subjectIn(bucketName+"_dead"), nil))(t)

	locker := natstest.Must(lock.New(s.worker, lock.Config{}))(t)
	natstest.Must(locker.Acquire(ctx, "door"))(t)
	leaders := natstest.Must(election.New(s.worker, election.Config{Name: "leaders"}))(t)
	natstest.Must(leaders.Campaign(ctx))(t)
	natstest.Must(balance.Join(ctx, s.worker, balance.Config{Group: "pool", Mode: balance.Overlap}))(t)
	natstest.Check(t, createGroup(ctx, s.worker, groupConfig("billing")))
	natstest.Must(s.flags(s.worker).Put(ctx, "checkout", nil))(t)
}

func (s *system) flags(node *fabric.Node) *values.Set {
	return natstest.Must(values.New(node, values.Config{Name: "flags"}))(s.t)
}

// subjectIn returns the subject of a message for an absent process, in the given stream.
func (s *system) subjectIn(stream string) string {
	pattern := natstest.Stream(s.t, s.js, stream).CachedInfo().Config.Subjects[0]
	return strings.Replace(pattern, "*.*", "absent.worker", 1)
}
