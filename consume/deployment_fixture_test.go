package consume

import (
	"cmp"
	"context"
	"errors"
	"testing"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"github.com/natsfabric/natsfabric/fabric"
	"github.com/natsfabric/natsfabric/internal/natstest"
	"github.com/natsfabric/natsfabric/internal/natstest/memcluster"
)

// deploymentLease is the lease of a deployment's nodes.
const deploymentLease = 5 * time.Second

// A deployment is a fixture on one server or on three.
type deployment struct {
	*fixture
	replicas int
	cluster  *memcluster.Cluster // nil with one server
	url      string
	newLink  func() (*natstest.Link, []nats.Option)
	env      string // of the nodes that join next
}

// onOneAndThreeServers runs f twice, in fake time.
func onOneAndThreeServers(t *testing.T, f func(t *testing.T, d *deployment)) {
	natstest.RunBubble(t, "one server", func(t *testing.T, s *natstest.Server) {
		f(t, oneServerDeployment(t, s))
	})
	t.Run("three servers", func(t *testing.T) {
		natstest.Medium(t)
		withCluster(t, func(t *testing.T, b *clusterFixture) {
			links := 0
			f(t, &deployment{fixture: b.fixture, replicas: 3, cluster: b.cluster, url: memcluster.URLs, newLink: func() (*natstest.Link, []nats.Option) {
				links++
				link := b.cluster.Link(links % 3)
				return link.Link, link.Options()
			}})
		})
	})
}

func oneServerDeployment(t *testing.T, s *natstest.Server) *deployment {
	return &deployment{fixture: newFixture(t, s), replicas: 1, newLink: func() (*natstest.Link, []nats.Option) {
		link := s.Link()
		return link, link.Options()
	}}
}

// crashServer crashes and restarts the only server, or one that it first makes the leader of all.
func (d *deployment) crashServer() {
	if d.cluster == nil {
		d.s.RestartAsAfterCrash()
		time.Sleep(2 * time.Second) // the clients reconnect
		return
	}
	const victim = 1 // the fixture's client is on server 0
	d.cluster.MoveLeaders(victim)
	d.cluster.Kill(victim)
	time.Sleep(10 * time.Second)
	d.cluster.Start(victim)
	d.cluster.AwaitLeaders()
}

// output creates the stream BILLS.
func (d *deployment) output() Output {
	return d.bills(func(cfg *jetstream.StreamConfig) { cfg.Replicas = d.replicas })
}

// stored returns the data of the messages of BILLS that match a filter.
func (d *deployment) stored(filter string) (list []string) {
	d.t.Helper()
	stream := natstest.Stream(d.t, d.js, "BILLS")
	for seq := uint64(1); ; {
		m, err := stream.GetMsg(d.t.Context(), seq, jetstream.WithGetMsgSubject(filter))
		if errors.Is(err, jetstream.ErrMsgNotFound) {
			return list
		}
		natstest.Check(d.t, err)
		list = append(list, string(m.Data))
		seq = m.Sequence + 1
	}
}

// A process is a node of a deployment.
type process struct {
	node *fabric.Node
	link *natstest.Link

	// These are set if it is a member of the group g.
	cancel context.CancelFunc // of Handle's context
	ended  chan struct{}      // closed when Handle has returned err
	err    error
}

func (d *deployment) process(pid string) *process {
	d.t.Helper()
	link, options := d.newLink()
	node := natstest.Must(fabric.Join(natstest.Within(d.t, time.Minute), fabric.Config{
		Cluster: "c", Env: cmp.Or(d.env, "production"), PID: fabric.PID(pid), Lease: deploymentLease,
		URL: d.url, NATS: options, Logger: logTo(d.t, pid),
	}))(d.t)
	d.t.Cleanup(func() {
		node.Leave(natstest.Within(d.t, time.Minute))
		time.Sleep(100 * time.Millisecond) // the server writes to its disk, and must not be closed meanwhile
	})
	return &process{node: node, link: link}
}

// joinGroup joins the group g.
func (p *process) joinGroup(t *testing.T, cfg Config) (*Consumer, error) {
	cfg.Stream, cfg.Group, cfg.KeyToken = "ORDERS", "g", 2
	return Join(natstest.Within(t, time.Minute), p.node, cfg)
}

// start runs a member of the group g, until the end of the test at the latest.
func (d *deployment) start(pid string, cfg Config, h Handler) *process {
	d.t.Helper()
	p := d.process(pid)
	c := natstest.Must(p.joinGroup(d.t, cfg))(d.t)
	p.run(d.t, func(ctx context.Context) error { return c.Handle(ctx, h) })
	return p
}

// run calls handle until stop is called, or the test ends.
func (p *process) run(t *testing.T, handle func(context.Context) error) {
	ctx, cancel := context.WithCancel(context.WithoutCancel(t.Context()))
	p.cancel = cancel
	p.ended = make(chan struct{})
	go func() {
		defer close(p.ended)
		p.err = handle(ctx)
	}()
	t.Cleanup(p.stop)
}

// stop cancels Handle, and waits for it.
func (p *process) stop() {
	p.cancel()
	<-p.ended
}
