package natstest

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/http"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"
)

const (
	// formTimeout limits each wait for the cluster. Forming it needs all servers, and sometimes takes more
	// than five seconds.
	formTimeout = 90 * time.Second
	// apiTimeout limits the time for one request to the cluster.
	apiTimeout = 3 * time.Second
	retryWait  = 100 * time.Millisecond
)

// Cluster is several NATS servers that form one JetStream cluster, over TCP on
// loopback and in real time, for one test. Members are numbered from 0. All are
// stopped at the end of the test. With [Setup].Regions, they form a supercluster.
type Cluster struct {
	t     testing.TB
	setup Setup
	nodes []*node
	route map[[2]int]*Proxy // from and to

	mu    sync.Mutex // guards conns and the state of every node
	conns []*nats.Conn
}

// A node is one server of a cluster. Its files, name and ports survive a restart.
type node struct {
	name        string
	dir         string
	conf        string
	port, route int
	monitor     int
	host        host
	up          bool
	index       int

	region       int    // the NATS cluster of a supercluster; otherwise 0
	gateway      int    // the port for other regions; 0 if there are none
	gatewayProxy *Proxy // through which they reach that port
}

// A host runs the server of one node, in this process or in its own.
type host interface {
	// start returns when the server accepts connections.
	start() error
	// stop shuts the server down cleanly, and kill does not. Both return when it is down.
	stop()
	kill()
	logs() string
}

// StartCluster starts n servers in this process, and returns when they have formed a cluster.
// [Cluster.Kill] can only shut such a server down cleanly. To crash servers, use [StartProcesses].
func StartCluster(t testing.TB, n int) *Cluster {
	t.Helper()
	return newCluster(t, n, Setup{}, newInProcessHost)
}

func newInProcessHost(nd *node) host { return &inProcessHost{conf: nd.conf, log: &serverLog{}} }

// StartProcesses is like [StartCluster] with an operating system process per server,
// built from the nats-server this module requires.
func StartProcesses(t testing.TB, n int) *Cluster {
	t.Helper()
	return StartSetup(t, n, Setup{})
}

func newCluster(t testing.TB, n int, setup Setup, newHost func(*node) host) *Cluster {
	t.Helper()
	NeedsCluster(t)
	c := &Cluster{t: t, setup: setup}
	t.TempDir() // registered first, so the directory is removed after close has read the logs
	t.Cleanup(c.close)
	var err error
	for range 3 { // another process may take a port before we do
		if err = c.form(n, newHost); err == nil {
			c.WaitReady()
			return c
		}
		c.stopAll()
	}
	t.Fatalf("natstest: start cluster: %v", err)
	return nil
}

// form creates n nodes and starts them.
func (c *Cluster) form(n int, newHost func(*node) host) error {
	ports, err := freePorts(3 * n)
	if err != nil {
		return err
	}
	dir := c.t.TempDir()
	c.nodes = nil
	c.route = map[[2]int]*Proxy{}
	for i := range n {
		nd := &node{index: i, name: fmt.Sprintf("n%d", i), dir: filepath.Join(dir, fmt.Sprintf("n%d", i)), port: ports[i], route: ports[n+i], monitor: ports[2*n+i]}
		nd.conf = filepath.Join(nd.dir, "nats.conf")
		c.nodes = append(c.nodes, nd)
	}
	if err := c.assignRegions(); err != nil {
		return err
	}

	for _, nd := range c.nodes {
		if err := nd.writeConfig(c.clusterConfig(nd)+c.gatewayConfig(nd), c.setup); err != nil {
			return err
		}
		nd.host = newHost(nd)
	}
	for _, nd := range c.nodes {
		if err := c.startNode(nd); err != nil {
			return err
		}
	}
	return nil
}

// writeConfig writes the configuration. links has the blocks for routes and gateways.
func (nd *node) writeConfig(links string, setup Setup) error {
	if err := os.MkdirAll(nd.dir, 0o700); err != nil {
		return err
	}
	if setup.Disk != nil {
		setup.Disk(nd.index, nd.dir)
	}
	sync := "2m" // nats-server's default
	if setup.SyncAlways {
		sync = "always"
	}
	conf := fmt.Sprintf(`server_name: %q
listen: %q
http: "127.0.0.1:%d"
jetstream { store_dir: %q, max_memory_store: 256MB, max_file_store: %s, sync_interval: %s }
%s
%s
`, nd.name, nd.addr(), nd.monitor, filepath.ToSlash(nd.dir), cmp.Or(setup.MaxStore, "1GB"), sync, links, setup.Config)
	return os.WriteFile(nd.conf, []byte(conf), 0o600)
}

// clusterConfig returns the cluster block of the configuration. A single server gets none, because it would
// wait for peers.
func (c *Cluster) clusterConfig(nd *node) string {
	if len(c.nodes) == 1 {
		return ""
	}
	return fmt.Sprintf(`cluster { name: %s, listen: "127.0.0.1:%d", routes: [ %s ] %s}`,
		c.RegionName(nd.region), nd.route, strings.Join(c.routesOf(nd), ", "), noAdvertise(c.setup))
}

func (nd *node) addr() string { return fmt.Sprintf("127.0.0.1:%d", nd.port) }

// URLs returns the address of every member, running or not.
func (c *Cluster) URLs() []string {
	var urls []string
	for _, nd := range c.nodes {
		urls = append(urls, c.URLAt(nd.addr()))
	}
	return urls
}

// URL returns the addresses of all members, separated by commas.
func (c *Cluster) URL() string { return strings.Join(c.URLs(), ",") }

// Connect returns a connection to any member, closed when the test ends.
func (c *Cluster) Connect(opts ...nats.Option) *nats.Conn {
	c.t.Helper()
	nc, err := nats.Connect(c.URL(), append([]nats.Option{nats.ErrorHandler(ignoreAsync)}, opts...)...)
	if err != nil {
		c.t.Fatalf("natstest: connect: %v", err)
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	c.conns = append(c.conns, nc)
	return nc
}

// StoreDir returns the directory that has the JetStream data of server i.
func (c *Cluster) StoreDir(i int) string { return filepath.Join(c.nodes[i].dir, "jetstream") }

// Monitor returns the HTTP monitoring address of server i.
func (c *Cluster) Monitor(i int) string { return fmt.Sprint("127.0.0.1:", c.nodes[i].monitor) }

// PID is the process of member i.
func (c *Cluster) PID(i int) int { return c.nodes[i].host.(*processHost).cmd.Process.Pid }

// Kill crashes member i, with SIGKILL if it is a process, and returns when it is gone. It is idempotent.
func (c *Cluster) Kill(i int) { c.end(i, host.kill) }

// Stop shuts member i down cleanly, and returns when it is down.
func (c *Cluster) Stop(i int) { c.end(i, host.stop) }

// Start starts member i again, on the store it had. It returns when the server
// accepts connections; [Cluster.WaitReady] tells when it is part of the cluster.
func (c *Cluster) Start(i int) {
	c.t.Helper()
	if err := c.TryStart(i); err != nil {
		c.t.Fatalf("natstest: start member %d: %v", i, err)
	}
}

// TryStart is like Start, for a server that may refuse its store.
func (c *Cluster) TryStart(i int) error { return c.startNode(c.nodes[i]) }

func (c *Cluster) startNode(nd *node) error {
	c.mu.Lock()
	up := nd.up
	c.mu.Unlock()
	if up {
		return nil
	}
	if err := nd.host.start(); err != nil {
		return err
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	nd.up = true
	return nil
}

func (c *Cluster) end(i int, how func(host)) {
	nd := c.nodes[i]
	c.mu.Lock()
	up := nd.up
	nd.up = false
	c.mu.Unlock()
	if up {
		how(nd.host)
	}
}

func (c *Cluster) stopAll() {
	var wg sync.WaitGroup
	for i := range c.nodes {
		wg.Go(func() { c.Stop(i) })
	}
	wg.Wait()
}

func (c *Cluster) close() {
	c.mu.Lock()
	conns := c.conns
	c.conns = nil
	c.mu.Unlock()
	for _, nc := range conns {
		nc.Close()
	}
	c.stopAll()
	if !c.t.Failed() {
		return
	}
	for _, nd := range c.nodes {
		c.t.Logf("natstest: end of the log of %s:\n%s", nd.name, tail(nd.host.logs(), 25))
	}
}

// running returns the members that run.
func (c *Cluster) running() (nodes []*node) {
	c.mu.Lock()
	defer c.mu.Unlock()
	for _, nd := range c.nodes {
		if nd.up {
			nodes = append(nodes, nd)
		}
	}
	return nodes
}

// WaitReady waits until every running member is healthy, has current replicas, and can host a replica of a
// new stream (up to five). It needs a majority. Call it before the next fault, because a member that is
// still catching up does not count towards a majority.
func (c *Cluster) WaitReady() {
	c.t.Helper()
	regions := map[int][]*node{}
	for _, nd := range c.running() {
		regions[nd.region] = append(regions[nd.region], nd)
	}
	if len(regions) == 0 {
		c.t.Fatal("natstest: cluster not ready: no member runs")
	}

	// Each step has timeouts of its own, because distant regions take several round trips for each.
	for _, nd := range c.running() {
		c.retry("gateway not ready", func(ctx context.Context) error { return nd.checkGateways(ctx, len(regions)-1) })
	}
	for region, nodes := range regions {
		c.retry("cluster not ready", func(ctx context.Context) error { return c.probeRegion(ctx, region, nodes) })
	}
}

// LeaderOf returns the member that leads a stream. It waits until there is one.
func (c *Cluster) LeaderOf(stream string) int {
	c.t.Helper()
	leader := -1
	c.retry("no leader of stream "+stream, func(ctx context.Context) error {
		var info jetstream.StreamInfo
		if err := c.api(ctx, "STREAM.INFO."+stream, &info); err != nil {
			return err
		}
		if info.Cluster == nil {
			return errors.New("stream is not clustered")
		}
		leader = slices.IndexFunc(c.nodes, func(nd *node) bool { return nd.name == info.Cluster.Leader })
		if leader < 0 {
			return fmt.Errorf("leader is %q", info.Cluster.Leader)
		}
		return nil
	})
	return leader
}

// StepDown makes the leader of a stream step down. The cluster then elects another leader, or the same:
// [Cluster.LeaderOf] waits for it.
func (c *Cluster) StepDown(stream string) {
	c.t.Helper()
	c.retry("leader of stream "+stream+" does not step down", func(ctx context.Context) error {
		return c.api(ctx, "STREAM.LEADER.STEPDOWN."+stream, nil)
	})
}

// Healthy reports whether member i is running and reports itself healthy.
func (c *Cluster) Healthy(i int) bool {
	ctx, cancel := context.WithTimeout(c.t.Context(), apiTimeout)
	defer cancel()
	return c.nodes[i].healthy(ctx) == nil
}

// retry calls f until it succeeds, each time with a context of its own.
func (c *Cluster) retry(what string, f func(context.Context) error) {
	c.t.Helper()
	deadline := time.Now().Add(formTimeout)
	tick := time.NewTicker(retryWait)
	defer tick.Stop()
	for {
		ctx, cancel := context.WithTimeout(c.t.Context(), apiTimeout)
		err := f(ctx)
		cancel()
		if err == nil {
			return
		}
		if time.Now().After(deadline) {
			c.t.Fatalf("natstest: %s after %v: %v", what, formTimeout, err)
		}
		<-tick.C
	}
}

// control opens a connection for the package's own requests.
func (c *Cluster) control(urls ...string) (*nats.Conn, error) {
	return nats.Connect(strings.Join(urls, ","), nats.NoReconnect(), nats.Timeout(apiTimeout), nats.ErrorHandler(ignoreAsync))
}

// api sends a JetStream API request, and decodes the reply into out unless that is nil.
func (c *Cluster) api(ctx context.Context, subject string, out any) error {
	var urls []string
	for _, nd := range c.running() {
		urls = append(urls, c.URLAt(nd.addr()))
	}
	nc, err := c.control(urls...)
	if err != nil {
		return err
	}
	defer nc.Close()
	msg, err := nc.RequestWithContext(ctx, "$JS.API."+subject, nil)
	if err != nil {
		return err
	}
	var failed struct {
		Error *jetstream.APIError `json:"error"`
	}
	if err := json.Unmarshal(msg.Data, &failed); err != nil {
		return err
	}
	if failed.Error != nil {
		return failed.Error
	}
	if out == nil {
		return nil
	}
	return json.Unmarshal(msg.Data, out)
}

// healthy returns an error if the member is not healthy. It is not while one of its replicas catches up.
func (nd *node) healthy(ctx context.Context) error {
	_, err := nd.readMonitor(ctx, "healthz")
	return err
}

// readMonitor returns a page of the member's HTTP monitoring.
func (nd *node) readMonitor(ctx context.Context, page string) ([]byte, error) {
	req, err := http.NewRequestWithContext(ctx, http.MethodGet, fmt.Sprintf("http://127.0.0.1:%d/%s", nd.monitor, page), nil)
	if err != nil {
		return nil, err
	}
	req.Close = true // do not reuse the connection, because the server may restart
	resp, err := http.DefaultClient.Do(req)
	if err != nil {
		return nil, err
	}
	defer resp.Body.Close()
	text, err := io.ReadAll(resp.Body)
	if resp.StatusCode != http.StatusOK {
		return nil, fmt.Errorf("%s: %s", nd.name, text)
	}
	return text, err
}

// probeRegion creates a stream on the running members of a region, and deletes it.
func (c *Cluster) probeRegion(ctx context.Context, region int, nodes []*node) error {
	var js jetstream.JetStream
	for _, nd := range nodes {
		if err := nd.healthy(ctx); err != nil {
			return err
		}
		nc, err := c.control(c.URLAt(nd.addr()))
		if err != nil {
			return err
		}
		defer nc.Close()
		if js, err = jetstream.New(nc); err != nil {
			return err
		}
		if _, err := js.AccountInfo(ctx); err != nil {
			return err
		}
	}
	cfg := jetstream.StreamConfig{
		Name: "natstest_probe", Subjects: []string{"natstest.probe"}, Replicas: min(len(nodes), 5), Storage: jetstream.MemoryStorage,
	}
	if len(c.setup.Regions) > 0 {
		name := c.RegionName(region)
		cfg.Name += "_" + name
		cfg.Subjects = []string{"natstest.probe." + name}
		cfg.Placement = &jetstream.Placement{Cluster: name}
	}

	ctx, cancelCreation := context.WithTimeout(c.t.Context(), apiTimeout)
	defer cancelCreation()
	st, err := js.CreateStream(ctx, cfg)
	if err != nil {
		return err
	}
	err = awaitReplicas(ctx, st)
	// Delete the stream even if ctx has ended, because the next probe creates it again.
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), apiTimeout)
	defer cancel()
	return errors.Join(err, js.DeleteStream(ctx, cfg.Name))
}

// awaitReplicas waits until all replicas of a stream are current.
func awaitReplicas(ctx context.Context, st jetstream.Stream) error {
	tick := time.NewTicker(retryWait)
	defer tick.Stop()
	for {
		info, err := st.Info(ctx)
		if err != nil {
			return err
		}
		if info.Cluster == nil || !slices.ContainsFunc(info.Cluster.Replicas,
			func(p *jetstream.PeerInfo) bool { return !p.Current || p.Offline }) {
			return nil
		}
		select {
		case <-tick.C:
		case <-ctx.Done():
			return fmt.Errorf("replicas not current: %w", ctx.Err())
		}
	}
}

func ignoreAsync(*nats.Conn, *nats.Subscription, error) {}
