package bandwidth

import (
	"context"
	"fmt"
	"log/slog"
	"sync"
	"testing"
	"time"

	"github.com/nats-io/nats-server/v2/server"
	"github.com/nats-io/nats.go"

	"github.com/natsfabric/natsfabric/fabric"
	"github.com/natsfabric/natsfabric/internal/base/pause"
	"github.com/natsfabric/natsfabric/internal/kv"
	"github.com/natsfabric/natsfabric/internal/names"
	"github.com/natsfabric/natsfabric/internal/natstest"
	"github.com/natsfabric/natsfabric/internal/natstest/memcluster"
)

const (
	// rate is that of the guarantee "Slow networks work", in bytes a second.
	rate      = 2_000_000
	roundTrip = 30 * time.Millisecond

	// transferTimeout is several times what any workload needs.
	transferTimeout = time.Minute
	// settleTime lets the retries that are still queued after a transfer cross the link.
	settleTime        = 3 * time.Second
	leasePollInterval = 50 * time.Millisecond

	leaderServer = 0
	memberServer = 1

	fabricName = "bandwidth"
	memberPID  = "member"
	// absentPID has a mailbox, and never runs.
	absentPID = "absent"
)

// A system is the servers and processes of one run.
type system struct {
	t       *testing.T
	servers *memcluster.Cluster
	lease   time.Duration

	// The peer and the admin are on the leader's server, and their links are never limited.
	peer  *fabric.Node
	admin *nats.Conn

	// farLink is shared by the member, the bystander, and the connections of connectFar.
	farLink   *memcluster.Link
	bystander *fabric.Node
	// member joins only when the link is limited, because it fetches its mail at once.
	member *fabric.Node
}

func startSystem(t *testing.T, lease time.Duration) *system {
	tagWithName := func(o *server.Options) { o.Tags = []string{o.ServerName} }
	servers := memcluster.Start(t, tagWithName)
	s := &system{
		t:       t,
		servers: servers,
		lease:   lease,
		admin:   servers.Connect(leaderServer),
		farLink: servers.Link(memberServer),
	}

	peerConfig := s.config("peer", servers.Link(leaderServer))
	s.peer = s.join(peerConfig)
	natstest.Check(t, fabric.CreateMailboxes(t.Context(), peerConfig, memberPID, absentPID))
	s.bystander = s.join(s.config("bystander", s.farLink))
	return s
}

func (s *system) config(pid fabric.PID, link *memcluster.Link) fabric.Config {
	warnings := slog.NewTextHandler(s.t.Output(), &slog.HandlerOptions{Level: slog.LevelWarn})
	return fabric.Config{
		Cluster: fabricName,
		PID:     pid,
		Lease:   s.lease,
		URL:     memcluster.URLs,
		NATS:    link.Options(),
		Logger:  slog.New(warnings).With("node", pid),
		Mailbox: fabric.Mailbox{On: pid == memberPID},
	}
}

func (s *system) join(cfg fabric.Config) *fabric.Node {
	node := natstest.Must(fabric.Join(natstest.Within(s.t, time.Minute), cfg))(s.t)
	s.t.Cleanup(func() { node.Leave(natstest.Within(s.t, 2*s.lease)) })
	return node
}

// connectFar returns a plain connection beside the member. It does not reconnect, so the work fails
// if the server drops it.
func (s *system) connectFar() *nats.Conn {
	nc := natstest.Must(nats.Connect(memcluster.URLs, append(s.farLink.Options(), nats.NoReconnect())...))(s.t)
	s.t.Cleanup(nc.Close)
	return nc
}

// A byteCounter returns how many bytes the busiest direction of a limited link has carried.
type byteCounter func() int

func (s *system) limitMemberLink() byteCounter {
	up, down := natstest.NewLine(rate), natstest.NewLine(rate)
	s.farLink.UseLines(up, down)
	s.farLink.Delay(roundTrip)
	return func() int { return max(up.Carried(), down.Carried()) }
}

func (s *system) limitRoutes() byteCounter {
	s.servers.RouteRate(rate)
	s.servers.Delay(roundTrip / 2)
	return s.servers.BusiestRoute
}

// A result is what a workload has cost.
type result struct {
	err               error
	took              time.Duration
	linkTime          time.Duration // what the link has needed for its bytes
	bytes             float64       // for each useful one
	member, bystander leaseRecord
	mailLeader        int // the server that leads the stream of durable messages at the end
}

func (r result) String() string {
	return fmt.Sprintf("%.2f bytes for each useful one, in %.1f s, of which the link needed %.1f s; the member %v; the bystander %v",
		r.bytes, r.took.Seconds(), r.linkTime.Seconds(), r.member, r.bystander)
}

// measure prepares a workload on the fast network, and then runs it with a limited link.
func (s *system) measure(prepare workload, limit func(*system) byteCounter) (r result) {
	work := prepare(s)
	s.servers.AwaitReady()
	s.servers.MoveLeaders(leaderServer)

	carried := limit(s)
	began := time.Now()
	s.member = s.join(s.config(memberPID, s.farLink))

	watching, stopWatching := context.WithCancel(s.t.Context())
	var watchers sync.WaitGroup
	watchers.Go(func() { r.member = watchLease(watching, s.member) })
	watchers.Go(func() { r.bystander = watchLease(watching, s.bystander) })

	r.err = work.run(natstest.Within(s.t, transferTimeout))
	r.took = time.Since(began)

	time.Sleep(settleTime)
	stopWatching()
	watchers.Wait()
	r.linkTime = time.Duration(carried()) * time.Second / rate
	r.bytes = float64(carried()) / float64(work.usefulBytes)
	r.mailLeader = s.servers.LeaderOf(names.MailStreams(kv.Name(fabricName, fabric.DefaultEnv))[0])
	return r
}

// A leaseRecord says how the lease of a process has fared.
type leaseRecord struct {
	leastLeft time.Duration
	without   time.Duration // the total time without a lease
}

func (r leaseRecord) String() string {
	if r.without > 0 {
		return fmt.Sprintf("had no lease for %.1f s", r.without.Seconds())
	}
	return fmt.Sprintf("had at least %.1f s of its lease left", r.leastLeft.Seconds())
}

// watchLease polls the lease of node until ctx ends.
func watchLease(ctx context.Context, node *fabric.Node) leaseRecord {
	r := leaseRecord{leastLeft: node.LeaseLeft()}
	pause.Every(ctx, leasePollInterval, func() {
		left := node.LeaseLeft()
		r.leastLeft = min(r.leastLeft, left)
		if left == 0 {
			r.without += leasePollInterval
		}
	})
	return r
}
