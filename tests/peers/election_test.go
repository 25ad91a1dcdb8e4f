//go:build linux

package peers

import (
	"context"
	"flag"
	"fmt"
	"os/exec"
	"testing"
	"time"

	"github.com/nats-io/nats-server/v2/server"
	"github.com/nats-io/nats.go"

	"github.com/natsfabric/natsfabric/embedded"
	"github.com/natsfabric/natsfabric/internal/natstest"
)

var etcdPath = flag.String("etcd", "etcd", "the etcd to compare with, a path or a name in PATH")

// A candidate stands for an election. Its methods are called one at a time, but for
// standing, which is called while campaign is under way.
type candidate interface {
	// campaign returns when it leads.
	campaign(ctx context.Context) error
	// awaitWaiting returns when it waits for another to lose the leadership.
	awaitWaiting(ctx context.Context) error
	resign(ctx context.Context) error
	// leave ends it; its process is not counted on to be alive.
	leave(ctx context.Context) error
}

// An electionSystem is a way to elect leaders.
type electionSystem struct {
	name          string
	server        string                   // the role of its server
	supportsLease func(time.Duration) bool // with that lease
	openCandidate func(ctx context.Context, url, election, id string, lease time.Duration) (candidate, error)
	minimalLeader bool // who is killed is the program leader, and not this test with all its systems
}

var electionSystems = []electionSystem{
	{"fabric", "nats", atLeast(time.Second), openFabricCandidate, true},
	{"proof", "nats", atLeast(time.Second), openExitWatchCandidate, true},
	{"unsynced", "nats-unsynced", atLeast(time.Second), openFabricCandidate, true},
	{"proof-unsynced", "nats-unsynced", atLeast(time.Second), openExitWatchCandidate, true},
	{"proof-large", "nats", atLeast(time.Second), openExitWatchCandidate, false},
	{"protocol", "nats", func(lease time.Duration) bool { return lease < time.Second }, openProtocolCandidate, false},
	{"plainkv", "nats", atLeast(0), openPlainCandidate, false},
	{"etcd", "etcd", atLeast(time.Second), openEtcdCandidate, false},
}

func atLeast(shortest time.Duration) func(time.Duration) bool {
	return func(lease time.Duration) bool { return lease >= shortest }
}

func electionSystemByName(name string) (electionSystem, error) {
	for _, e := range electionSystems {
		if e.name == name {
			return e, nil
		}
	}
	return electionSystem{}, fmt.Errorf("no electorate %q", name)
}

// An electionRun is one electorate with its server running.
type electionRun struct {
	electionSystem
	b         *testing.B
	url       string
	srv       *process
	lease     time.Duration
	took      []time.Duration
	exitTimes []time.Duration // of the processes that were killed
	sizes     []int           // their resident memory, in MiB
	seq       int
}

// startElectionRuns starts, for each electorate that can have the lease, a server of its own.
func startElectionRuns(b *testing.B, lease time.Duration, names ...string) (all []*electionRun) {
	b.Helper()
	for _, name := range names {
		e := natstest.Must(electionSystemByName(name))(b)
		if !e.supportsLease(lease) {
			continue
		}
		c := &electionRun{electionSystem: e, b: b, lease: lease}
		if e.server == "etcd" {
			path, err := exec.LookPath(*etcdPath)
			if err != nil {
				b.Logf("NO FIGURES OF ETCD: %v", err)
				continue
			}
			c.srv, c.url = startEtcd(b, path, lease)
		} else {
			c.srv = startRole(b, e.server, b.TempDir())
			c.url = c.srv.readyText
		}
		all = append(all, c)
	}
	return all
}

// startEtcd starts an etcd of one server that syncs each write, as it does by default.
// It grants no lease under 1.5 election timeouts, which are 1 s by default, so that for
// leases under 2 s it gets shorter ones; alone, it elects nobody.
func startEtcd(b *testing.B, path string, lease time.Duration) (p *process, url string) {
	b.Helper()
	client, peer := "http://"+freeAddr(b), "http://"+freeAddr(b)
	args := []string{
		"--name", "one", "--data-dir", b.TempDir(), "--listen-client-urls", client, "--advertise-client-urls", client,
		"--listen-peer-urls", peer, "--initial-advertise-peer-urls", peer, "--initial-cluster", "one=" + peer, "--log-level", "error",
	}
	if lease < 2*time.Second {
		args = append(args, "--heartbeat-interval", "50", "--election-timeout", "500")
	}
	p = run(b, exec.Command(path, args...))
	natstest.Check(b, awaitEtcd(natstest.Within(b, waitTimeout), client))
	return p, client
}

func freeAddr(b *testing.B) string {
	return fmt.Sprint("127.0.0.1:", natstest.Must(natstest.FreePort())(b))
}

// serverRole returns what plays a NATS server with JetStream in a directory. It syncs
// each write, as an embedded one does, or now and then, as nats-server does by default.
func serverRole(syncs bool) func(context.Context, []string) (url string, err error) {
	return func(ctx context.Context, args []string) (url string, err error) {
		srv, err := embedded.Start(ctx, embedded.Config{
			StoreDir: args[0], Options: func(o *server.Options) { o.SyncAlways = syncs },
		})
		if err != nil {
			return "", err
		}
		return srv.ClientURL(), nil
	}
}

// leaderRole leads an election until it is killed: its electorate, server, the
// election, its id and lease.
func leaderRole(ctx context.Context, args []string) (string, error) {
	c, err := candidateFromArgs(ctx, args)
	if err != nil {
		return "", err
	}
	return "", c.campaign(ctx)
}

func candidateFromArgs(ctx context.Context, args []string) (candidate, error) {
	e, err := electionSystemByName(args[0])
	if err != nil {
		return nil, err
	}
	lease, err := time.ParseDuration(args[4])
	if err != nil {
		return nil, err
	}
	return e.openCandidate(ctx, args[1], args[2], args[3], lease)
}

// manyCandidatesRole has one candidate of each of many elections: the arguments of playLeader,
// with the number of the first election, how many there are, and whether it comes to lead
// them before it is ready.
func manyCandidatesRole(ctx context.Context, args []string) (string, error) {
	var from, n int
	if _, err := fmt.Sscan(args[5]+" "+args[6], &from, &n); err != nil {
		return "", err
	}
	first, err := candidateFromArgs(ctx, args)
	if err != nil {
		return "", err
	}
	lease, err := time.ParseDuration(args[4])
	if err != nil {
		return "", err
	}
	all, err := siblings(first, from, n, lease)
	if err != nil {
		return "", err
	}
	return "", campaignInAll(ctx, all, args[7] == "lead")
}

// check ends the benchmark if a step of a candidate has failed.
func (c *electionRun) check(step string, err error) {
	if err != nil {
		c.b.Helper()
		c.b.Fatalf("%s: %s: %v", c.name, step, err)
	}
}

// newCandidate stands in this process, under an id that nobody had.
func (c *electionRun) newCandidate(ctx context.Context) candidate {
	c.b.Helper()
	c.seq++
	cand, err := c.openCandidate(ctx, c.url, "x", fmt.Sprint("c", c.seq), c.lease)
	c.check("stand", err)
	return cand
}

// startLeader starts a process that leads.
func (c *electionRun) startLeader() *process {
	c.b.Helper()
	c.seq++
	id := fmt.Sprint("p", c.seq)
	if c.minimalLeader {
		return start(c.b, exec.Command(natstest.Must(buildMinimalLeader())(c.b), c.url, "x", id, c.lease.String()))
	}
	return startRole(c.b, "leader", c.name, c.url, "x", id, c.lease.String())
}

// campaignAsync campaigns in the background: the time at which it leads.
func (c *electionRun) campaignAsync(ctx context.Context, cand candidate) <-chan time.Time {
	won := make(chan time.Time, 1)
	go func() {
		if err := cand.campaign(ctx); err != nil {
			c.b.Errorf("%s: campaign: %v", c.name, err)
		}
		won <- time.Now()
	}()
	c.check("standing", cand.awaitWaiting(ctx))
	return won
}

// connect is a connection to a NATS server that lives as long as its process, or until
// it is closed.
func connect(url string) (*nats.Conn, error) { return nats.Connect(url, nats.Name("peers")) }
