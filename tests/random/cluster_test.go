package random

import (
	"fmt"
	"net"
	"slices"
	"testing"
	"time"

	"github.com/nats-io/nats-server/v2/server"
	"github.com/nats-io/nats.go"

	"github.com/natsfabric/natsfabric/fabric"
	"github.com/natsfabric/natsfabric/internal/natstest"
	"github.com/natsfabric/natsfabric/internal/natstest/memcluster"
)

// clusterSeedInterval is the distance between two seeds that run on three servers. It has no factor
// in common with the number of kinds of plan, so those seeds take turns too.
const clusterSeedInterval = 5

func runsOnCluster(seed uint64) bool { return seed%clusterSeedInterval == 0 }

// anyLeader leaves it to the servers which of them lead.
const anyLeader = -1

// A clusterPlan is the part of a plan that only three servers have.
type clusterPlan struct {
	homes       []int         // each process picks its own server from these
	plainHome   int           // the server of the plain clients
	routeDelay  time.Duration // from one server to another
	firstLeader int           // the server that leads everything at the start, or anyLeader
	url         string        // says whether the nodes know one address or three
}

func newClusterPlan(d *dice) *clusterPlan {
	return &clusterPlan{
		homes:       pick(d, []int{0, 1, 2}, []int{0, 1, 2}, []int{0, 0, 1}, []int{0}),
		plainHome:   d.below(memcluster.Size),
		routeDelay:  pick(d, 50*time.Microsecond, memcluster.DefaultDelay, 2*time.Millisecond, 10*time.Millisecond),
		firstLeader: pick(d, anyLeader, d.below(memcluster.Size)),
		url:         pick(d, memcluster.URLs, memcluster.URLs, memcluster.LoadBalancerURL),
	}
}

// addCluster moves the plan to three servers. If it has faults, half of them then hit the servers.
func (p *plan) addCluster(d *dice) {
	p.cluster = newClusterPlan(d)
	for range len(p.faults) {
		p.faults = append(p.faults, pick(d, clusterFaults()...))
	}
	p.faults = slices.DeleteFunc(p.faults, fault.needsSingleServer)
}

func (p *clusterPlan) String() string {
	if p == nil {
		return "one server"
	}
	return fmt.Sprintf("three servers %+v", *p)
}

// A cluster is three servers, as a run uses them.
type cluster struct {
	*memcluster.Cluster
	plan *clusterPlan
}

func (p *clusterPlan) start(t *testing.T, tune func(*server.Options)) cluster {
	c := memcluster.Start(t, tune)
	c.Delay(p.routeDelay)
	return cluster{Cluster: c, plan: p}
}

// cluster is for the faults that only a plan with three servers has.
func (r *run) cluster() cluster { return r.servers.(cluster) }

func (c cluster) newLink(d *dice) *natstest.Link { return c.Link(pick(d, c.plan.homes...)).Link }

// configure uses a dialer, so that the node treats the servers as remote ones.
func (c cluster) configure(cfg *fabric.Config, path nats.InProcessConnProvider) {
	cfg.URL = c.plan.url
	cfg.NATS = []nats.Option{nats.SetCustomDialer(pathDialer{path}), nats.SkipHostLookup()}
}

type pathDialer struct{ path nats.InProcessConnProvider }

func (d pathDialer) Dial(string, string) (net.Conn, error) { return d.path.InProcessConn() }

func (c cluster) connect() *nats.Conn { return c.Connect(c.plan.plainHome) }

func (cluster) replicas() int { return memcluster.Size }

func (c cluster) placeLeaders() {
	if c.plan.firstLeader != anyLeader {
		c.MoveLeaders(c.plan.firstLeader)
	}
}
