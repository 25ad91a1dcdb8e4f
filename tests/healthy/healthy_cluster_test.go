//go:build unix

package healthy

import (
	"fmt"
	"os"
	"os/exec"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/nats-io/nats.go"

	"github.com/natsfabric/natsfabric/fabric"
	"github.com/natsfabric/natsfabric/internal/natstest"
	"github.com/natsfabric/natsfabric/internal/natstest/nodetest"
)

// clusterDisturbances are those that differ on a cluster, because clients choose another server or
// the servers elect a leader. A request that is lost meanwhile is retried only after its timeout.
var clusterDisturbances = []disturbance{
	{name: "outage", cause: (*healthyCell).causeOutages, maxDelay: 10 * time.Second},
	{name: "server restart", cause: (*healthyCell).restartServers, maxDelay: 15 * time.Second},
	// After leaving a frozen server, work with 1 s of grace has 0.45 s of the default lease left.
	// That is too little for a distant replica to reconnect and renew.
	{name: "server freeze", cause: (*healthyCell).freezeServer, maxDelay: 20 * time.Second, distantLease: 15 * time.Second},
}

// TestHealthyWorkOnACluster has the cells of TestHealthyWorkKeepsRunning that need three embedded
// servers, in real time. They run one at a time, because a starved server would be a second fault.
func TestHealthyWorkOnACluster(t *testing.T) {
	natstest.Campaign(t)
	for _, d := range clusterDisturbances {
		for _, condition := range siteConditions {
			t.Run(d.name+"/"+condition.name, func(t *testing.T) {
				runHealthyCell(t, newClusterSite(t, condition), condition, d)
			})
		}
	}
}

// freezeServer freezes a server that both leads the bucket and serves a replica.
func (c *healthyCell) freezeServer() {
	cluster := c.site.(*clusterSite).cluster
	var victim int
	var clients []*serviceReplica
	natstest.Eventually(c.t, "a leader of the bucket that serves a replica", func() bool {
		victim = cluster.LeaderOf(nodetest.Bucket)
		clients = slices.DeleteFunc(slices.Clone(c.replicas), func(r *serviceReplica) bool {
			return r.conn().ConnectedServerName() != fmt.Sprint("n", victim)
		})
		if len(clients) == 0 {
			cluster.StepDown(nodetest.Bucket)
		}
		return len(clients) > 0
	})

	c.awaitRenewalDue(clients[0])
	defer cluster.Resume(victim)
	c.expectReconnects(clients, func() {
		cluster.Pause(victim)
		time.Sleep(clients[0].node.Lease() + time.Second)
	})
}

// A clusterSite is three embedded servers, each in a process of its own.
type clusterSite struct {
	t         *testing.T
	cluster   *natstest.Cluster
	condition siteCondition
	options   []nats.Option
	proxies   uint64 // how many there are, which gives each its own seed
}

func newClusterSite(t *testing.T, condition siteCondition) *clusterSite {
	// The addresses that the servers announce would bypass the proxies.
	s := &clusterSite{t: t, condition: condition, options: []nats.Option{nats.IgnoreDiscoveredServers()}}
	setup, _ := nodetest.WithEmbeddedServers(t, natstest.Setup{SyncAlways: true})
	if condition.tls {
		ca, cert, key := nodetest.WriteCertificates(t)
		setup.Config = fmt.Sprintf("tls { cert_file: %q, key_file: %q }\nallow_non_tls: true", cert, key)
		s.options = append(s.options, nats.RootCAs(ca))
	}
	if condition.writeTime > 0 {
		setup = withSlowSyncs(t, setup, condition.writeTime)
	}
	s.cluster = natstest.StartSetup(t, s.serverCount(), setup)
	return s
}

// withSlowSyncs runs the command of setup under strace, which delays each sync. With -D, the server
// remains the process that was started, and so gets the cluster's signals.
func withSlowSyncs(t *testing.T, setup natstest.Setup, delay time.Duration) natstest.Setup {
	strace, err := exec.LookPath("strace")
	if err != nil {
		t.Skip("a slow disk needs strace on the PATH")
	}
	prefix := []string{
		strace, "-D", "-f", "--seccomp-bpf", "-o", os.DevNull, "-e", "trace=fsync,fdatasync",
		"-e", fmt.Sprint("inject=fsync,fdatasync:delay_exit=", delay.Microseconds()),
	}

	server := setup.Command
	setup.Command = func(conf string) *exec.Cmd {
		cmd := server(conf)
		cmd.Path = strace
		cmd.Args = slices.Concat(prefix, cmd.Args)
		return cmd
	}
	return setup
}

func (s *clusterSite) connect() *nats.Conn         { return s.cluster.Connect(natstest.FastOptions()...) }
func (s *clusterSite) serverCount() int            { return 3 }
func (s *clusterSite) outageLength() time.Duration { return guaranteedOutage }

func (s *clusterSite) restartServer(i int) {
	s.cluster.Stop(i)
	s.cluster.Start(i)
	s.cluster.WaitReady()
}

func (s *clusterSite) newPath(cfg *fabric.Config) networkPath {
	var servers []string
	for i := range s.serverCount() {
		servers = append(servers, s.cluster.Addr(i))
	}
	serversPerAddress := 1
	if s.condition.tls {
		serversPerAddress = len(servers)
	}

	path := proxyPath{delay: s.condition.roundTrip / 2}
	var urls []string
	for targets := range slices.Chunk(servers, serversPerAddress) {
		s.proxies++
		proxy := natstest.NewLoadBalancer(s.t, targets, s.proxies)
		proxy.Delay(path.delay)
		path.proxies = append(path.proxies, proxy)
		urls = append(urls, s.cluster.URLAt(proxy.Addr()))
	}
	cfg.URL = strings.Join(urls, ",")
	cfg.NATS = s.options
	return path
}

// A proxyPath has a proxy for each address that a process knows.
type proxyPath struct {
	proxies []*natstest.Proxy
	delay   time.Duration // in each direction
}

func (p proxyPath) Sever() {
	for _, proxy := range p.proxies {
		proxy.Sever()
	}
}

func (p proxyPath) Heal() {
	for _, proxy := range p.proxies {
		proxy.Heal()
		proxy.Delay(p.delay)
	}
}

func (p proxyPath) Rate(bytes int) {
	for _, proxy := range p.proxies {
		proxy.Rate(bytes)
	}
}
