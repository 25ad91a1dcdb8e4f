//go:build linux

package peers

import (
	"context"
	"fmt"
	"math/rand/v2"
	"os/exec"
	"slices"
	"strconv"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/natsfabric/natsfabric/internal/base/pause"
	"github.com/natsfabric/natsfabric/internal/coordination/inside"
	"github.com/natsfabric/natsfabric/internal/kv"
	"github.com/natsfabric/natsfabric/internal/natstest"
)

const (
	// healthyHolders is how many members on the surviving hosts each lead an election of their own.
	healthyHolders = 6
	// A write starts every writeInterval, and is abandoned after writeTimeout.
	writeInterval = 50 * time.Millisecond
	writeTimeout  = time.Second
)

// A holder is a candidate that has won its election.
type holder interface {
	candidate
	// write stores a value under a new key.
	write(ctx context.Context, key string) error
	// hasLost reports whether the holder has been told that it no longer leads.
	hasLost() bool
	// leadingServer returns the index in urls of the server that orders the writes.
	leadingServer(ctx context.Context, urls []string) (int, error)
}

// BenchmarkHostLoss loses a host that has both the leading server of three and the leader of an
// election. A crash closes their sockets, and a freeze leaves them open, as a power cut does. It
// reports how long writes pause, when the next candidate leads, and what share of the members on the
// other hosts lose their own leadership. An iteration is one loss in a new cluster.
func BenchmarkHostLoss(b *testing.B) {
	for _, fault := range []struct {
		name   string
		signal syscall.Signal
	}{{"crash", syscall.SIGKILL}, {"freeze", syscall.SIGSTOP}} {
		for _, setup := range []struct {
			servers string
			lease   time.Duration
		}{
			{"embedded", 5 * time.Second},
			{"external", 5 * time.Second},
			{"external", 15 * time.Second},
			{"etcd", 5 * time.Second},
			{"etcd", 15 * time.Second},
		} {
			b.Run(fmt.Sprintf("%s/%s/lease=%v", fault.name, setup.servers, setup.lease), func(b *testing.B) {
				var pauses, failovers []time.Duration
				lost := 0
				for b.Loop() {
					result := newHostLossTrial(b, setup.servers, setup.lease).run(fault.signal)
					pauses = append(pauses, result.writePause)
					failovers = append(failovers, result.failover)
					lost += result.lost
				}
				reportPercentiles(b, "pause", pauses)
				reportPercentiles(b, "leader", failovers)
				b.ReportMetric(100*float64(lost)/float64(healthyHolders*len(pauses)), "lost-%")
			})
		}
	}
}

// A hostLossTrial is a new cluster of three servers, of which one will be lost.
type hostLossTrial struct {
	*electionRun
	servers []*process
	urls    []string
}

type hostLossResult struct {
	writePause time.Duration // until a write succeeds again
	failover   time.Duration // until the next candidate knows that it leads
	lost       int           // of the healthy holders
}

func newHostLossTrial(b *testing.B, servers string, lease time.Duration) *hostLossTrial {
	t := &hostLossTrial{electionRun: &electionRun{b: b, lease: lease}}
	system := "fabric-cluster"
	switch servers {
	case "embedded":
		t.servers, t.urls = startNATSCluster(b, "embedded-member")
	case "external":
		t.servers, t.urls = startNATSCluster(b, "nats-member")
	case "etcd":
		path, err := exec.LookPath(*etcdPath)
		if err != nil {
			b.Skipf("no etcd to compare with: %v", err)
		}
		system = "etcd-cluster"
		t.servers, t.urls = startEtcd(b, path, clusterSize, lease)
	}
	t.electionSystem = natstest.Must(electionSystemByName(system))(b)
	return t
}

func (t *hostLossTrial) run(signal syscall.Signal) (result hostLossResult) {
	ctx, cancel := context.WithTimeout(t.b.Context(), 3*waitTimeout)
	defer cancel()

	scout := t.startHolder(ctx, t.urls[0], "scout")
	victim, err := scout.leadingServer(ctx, t.urls)
	t.check("find the leading server", err)
	t.check("leave", scout.leave(ctx))

	// Each client is given only the server of its own host. So no healthy client talks to the lost
	// server, and what it loses is not the fault of its connection.
	survivors := slices.Delete(slices.Clone(t.urls), victim, victim+1)
	t.url = t.urls[victim]
	leader := t.startLeader()
	t.url = survivors[0]
	next := t.newCandidate(ctx)
	won := t.campaignAsync(ctx, next)

	var holders []holder
	for i := range healthyHolders {
		holders = append(holders, t.startHolder(ctx, survivors[i%len(survivors)], fmt.Sprint("h", i)))
		<-time.After(rand.N(t.lease / 10)) // so that their renewals are out of step
	}
	writer := t.startHolder(ctx, survivors[0], "writer")

	began := time.Now()
	for _, p := range []*process{t.servers[victim], leader} {
		t.check("signal", p.cmd.Process.Signal(signal))
	}
	result.writePause = timeToFirstWrite(ctx, writer)
	result.failover = (<-won).Sub(began)

	// etcd's client looks for expired sessions once a second.
	<-time.After(time.Until(began.Add(t.lease + 2*time.Second)))
	for _, h := range holders {
		if h.hasLost() {
			result.lost++
		}
	}

	for _, h := range append(holders, writer) {
		h.leave(natstest.Within(t.b, time.Second)) // it may have lost its session
	}
	next.leave(natstest.Within(t.b, time.Second))
	for _, p := range append(t.servers, leader) {
		p.kill()
	}
	return result
}

// startHolder connects to one server, and wins an election with that name.
func (t *hostLossTrial) startHolder(ctx context.Context, url, name string) holder {
	c, err := t.openCandidate(ctx, url, name, name, t.lease)
	t.check("create a holder", err)
	t.check("campaign", c.campaign(ctx))
	return c.(holder)
}

// timeToFirstWrite starts writes at a fixed interval, and returns when one of them has succeeded.
func timeToFirstWrite(ctx context.Context, writer holder) time.Duration {
	began := time.Now()
	var writes sync.WaitGroup
	defer writes.Wait()
	ctx, succeeded := context.WithCancel(ctx)
	defer succeeded()

	for i := 0; pause.For(ctx, writeInterval) == nil; i++ {
		writes.Go(func() {
			attempt, cancel := context.WithTimeout(ctx, writeTimeout)
			defer cancel()
			if writer.write(attempt, fmt.Sprint("k", i)) == nil {
				succeeded()
			}
		})
	}
	return time.Since(began)
}

// write does not use the term, which may have ended.
func (c *fabricCandidate) write(ctx context.Context, key string) error {
	_, err := inside.Host(c.node).Session.Bucket().Put(ctx, kv.Write{Key: "d.peers." + key, Value: []byte("x")})
	return err
}

func (c *fabricCandidate) hasLost() bool { return c.term.Context().Err() != nil }

func (c *fabricCandidate) leadingServer(ctx context.Context, _ []string) (int, error) {
	info, _, err := inside.Host(c.node).Session.Bucket().Inspect(ctx)
	if err != nil {
		return 0, err
	}
	return strconv.Atoi(info.Cluster.Leader)
}

func (c *etcdCandidate) write(ctx context.Context, key string) error {
	_, err := c.client.Put(ctx, "/data/"+key, "x")
	return err
}

func (c *etcdCandidate) hasLost() bool {
	select {
	case <-c.session.Done():
		return true
	default:
		return false
	}
}

func (c *etcdCandidate) leadingServer(ctx context.Context, urls []string) (int, error) {
	for i, url := range urls {
		status, err := c.client.Status(ctx, url)
		if err != nil || status.Leader == status.Header.MemberId {
			return i, err
		}
	}
	return 0, fmt.Errorf("none of %s leads", strings.Join(urls, ", "))
}
