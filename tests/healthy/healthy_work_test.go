package healthy

import (
	"crypto/tls"
	"fmt"
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/nats-io/nats-server/v2/server"
	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"github.com/natsfabric/natsfabric/fabric"
	"github.com/natsfabric/natsfabric/internal/base/pause"
	"github.com/natsfabric/natsfabric/internal/natstest"
	"github.com/natsfabric/natsfabric/internal/natstest/nodetest"
)

// A siteCondition is a lasting property of the servers and the network.
type siteCondition struct {
	name      string
	tls       bool // TLS, and one address for all servers
	writeTime time.Duration
	roundTrip time.Duration
}

var siteConditions = []siteCondition{
	{name: "ideal"},
	{name: "TLS", tls: true},
	{name: "slow disk", writeTime: 5 * time.Millisecond},
	{name: "distant", roundTrip: 80 * time.Millisecond},
	{name: "all", tls: true, writeTime: 5 * time.Millisecond, roundTrip: 80 * time.Millisecond},
}

// A disturbance is a fault or a load that the guarantees cover.
type disturbance struct {
	name string
	// cause returns when the disturbance is over. It fails the test if nothing was disturbed.
	cause func(*healthyCell)
	// maxDelay is how late a step of healthy work may be.
	maxDelay time.Duration
	// rebalances says that members come or go, so that partitions may move.
	rebalances bool
	// endsLeases says that all work may be told to stop. It must resume, and no program may return.
	endsLeases bool
	// distantLease replaces the default lease if the servers are distant.
	distantLease time.Duration
}

var disturbances = []disturbance{
	// After an outage, the consumer may still wait for up to 2 s of its backoff.
	{name: "outage", cause: (*healthyCell).causeOutages, maxDelay: 6 * time.Second},
	{name: "long outage", cause: (*healthyCell).outlastLeases, maxDelay: 10 * time.Second, endsLeases: true},
	{name: "server restart", cause: (*healthyCell).restartServers, maxDelay: 6 * time.Second},
	{name: "deploy", cause: (*healthyCell).deploy, maxDelay: 5 * time.Second, rebalances: true},
	{name: "failing unit", cause: (*healthyCell).failUnits, maxDelay: 2 * time.Second},
	{name: "slow unit", cause: (*healthyCell).slowDownUnits, maxDelay: 5 * time.Second, rebalances: true},
	{name: "crash loop", cause: (*healthyCell).crashRepeatedly, maxDelay: 5 * time.Second, rebalances: true},
	// Other writes can queue behind its fences and checkpoints, which take 10 s on a slow disk.
	{name: "write burst", cause: (*healthyCell).writeBurst, maxDelay: 15 * time.Second},
	{name: "large messages", cause: (*healthyCell).sendLargeMessages, maxDelay: 8 * time.Second},
	{name: "longer round trip", cause: (*healthyCell).raiseRoundTrip, maxDelay: 6 * time.Second},
}

// TestHealthyWorkKeepsRunning runs the manual's first programs through each disturbance, under each
// condition. No program may return, and a workMonitor checks that healthy work is neither
// interrupted nor late. These cells have one server, in fake time.
func TestHealthyWorkKeepsRunning(t *testing.T) {
	natstest.Gate(t)
	for _, d := range disturbances {
		for _, condition := range siteConditions {
			natstest.RunBubble(t, d.name+"/"+condition.name, func(t *testing.T, s *natstest.Server) {
				runHealthyCell(t, newBubbleSite(t, s, condition), condition, d)
			})
		}
	}
}

// A site is the servers of a cell, with a siteCondition in effect.
type site interface {
	// connect returns a connection to which neither TLS nor the round trip applies.
	connect() *nats.Conn
	// newPath makes cfg connect over a network path of its own.
	newPath(cfg *fabric.Config) networkPath
	serverCount() int
	restartServer(i int)
	// outageLength returns for how long to sever a path for the longest guaranteed outage.
	outageLength() time.Duration
}

// A networkPath connects one process to the servers. A natstest.Link is one.
type networkPath interface {
	Sever()
	Heal()
	Rate(bytes int)
}

// A healthyCell is one cell of the table: a site, and the replicas of a service that run on it.
type healthyCell struct {
	t         *testing.T
	site      site
	condition siteCondition
	lease     time.Duration // 0: the default
	monitor   *workMonitor
	faults    unitFaults
	outbox    outboxTable
	replicas  []*serviceReplica // those that are running, the oldest first
}

func runHealthyCell(t *testing.T, s site, condition siteCondition, d disturbance) {
	c := &healthyCell{t: t, site: s, condition: condition, monitor: newWorkMonitor(t)}
	if condition.roundTrip > 0 {
		c.lease = d.distantLease
	}
	defer func() {
		c.monitor.stop()
		for _, r := range slices.Clone(c.replicas) {
			c.stopReplica(r)
		}
	}()

	c.produceOrders()
	for i := range 3 {
		c.startReplica(fabric.PID(fmt.Sprint("web-", i)))
	}
	c.checkCondition()
	c.awaitBalance()
	time.Sleep(fabric.DefaultLease)

	c.monitor.start(d)
	d.cause(c)
	ended := time.Now()

	// A lease that the disturbance has put at risk ends within this time.
	time.Sleep(c.replicas[0].node.Lease())
	c.monitor.awaitStepsAfter(ended)
	sent := c.outbox.sent.Load()
	natstest.Eventually(t, "the relayed rows to be billed", func() bool { return c.outbox.billed.Load() >= sent })
}

// checkCondition fails the test unless a replica experiences the cell's condition.
func (c *healthyCell) checkCondition() {
	nc := c.replicas[0].conn()
	if _, err := nc.TLSConnectionState(); (err == nil) != c.condition.tls {
		c.t.Fatalf("TLSConnectionState = %v, want TLS: %t", err, c.condition.tls)
	}
	c.checkWriteTakes(c.condition.roundTrip + c.condition.writeTime)
}

// checkWriteTakes fails the test if a replica can write to the bucket in less than the given time.
func (c *healthyCell) checkWriteTakes(want time.Duration) {
	began := time.Now()
	natstest.Request(c.t, c.replicas[0].conn(), "$KV.fab_t_production.unused", nil)
	if got := time.Since(began); got < want {
		c.t.Fatalf("a write took %v, want at least %v", got, want)
	}
}

// awaitBalance waits until each replica polls its share of the partitions.
func (c *healthyCell) awaitBalance() {
	c.t.Helper()
	natstest.Eventually(c.t, "each replica to poll its share", func() bool {
		total := 0
		for _, r := range c.replicas {
			tasks := int(r.tasks.Load())
			if tasks < pollerPartitions/len(c.replicas) {
				return false
			}
			total += tasks
		}
		return total == pollerPartitions
	})
}

// produceOrders creates the consumer's stream, and keeps publishing orders of all customers.
func (c *healthyCell) produceOrders() {
	nc := c.site.connect()
	natstest.CreateStream(c.t, natstest.JetStream(c.t, nc), jetstream.StreamConfig{
		Name: "ORDERS", Subjects: []string{"orders.>"}, Replicas: c.site.serverCount(),
	})

	var producer sync.WaitGroup
	c.t.Cleanup(producer.Wait)
	producer.Go(func() {
		for i := 0; pause.For(c.t.Context(), stepInterval/customerCount) == nil; i++ {
			// An order that is lost with its server only delays the customer's next step.
			_ = nc.Publish(fmt.Sprintf("orders.%d.new", i%customerCount), []byte("an apple"))
		}
	})
}

// A bubbleSite is one server in fake time.
type bubbleSite struct {
	server    *natstest.Server
	condition siteCondition
	options   []nats.Option
}

func newBubbleSite(t *testing.T, s *natstest.Server, condition siteCondition) *bubbleSite {
	b := &bubbleSite{server: s, condition: condition}
	if condition.tls {
		ca, cert, key := nodetest.WriteCertificates(t)
		pair := natstest.Must(tls.LoadX509KeyPair(cert, key))(t)
		s.Tune(func(o *server.Options) { o.TLSConfig = &tls.Config{Certificates: []tls.Certificate{pair}} })
		s.Restart()
		b.options = []nats.Option{nats.RootCAs(ca)}
	}
	if condition.writeTime > 0 {
		s.SlowDisk(natstest.BucketWrites, condition.writeTime)
		s.SlowDisk("orders.>", condition.writeTime)
	}
	return b
}

func (b *bubbleSite) connect() *nats.Conn { return b.server.Connect(natstest.FastOptions()...) }
func (b *bubbleSite) serverCount() int    { return 1 }

func (b *bubbleSite) newPath(cfg *fabric.Config) networkPath {
	link := b.server.Link()
	link.Delay(b.condition.roundTrip)
	cfg.NATS = append(slices.Clone(b.options), nats.InProcessServer(link))
	return link
}

func (b *bubbleSite) restartServer(int) {
	back := time.Now().Add(b.outageLength())
	b.server.Stop()
	time.Sleep(time.Until(back))
	b.server.Start()
}

// outageLength includes the round trips of a handshake, which take no time on a Link: one each for
// TCP, the greeting, TLS and the login.
func (b *bubbleSite) outageLength() time.Duration {
	trips := time.Duration(3)
	if b.condition.tls {
		trips++
	}
	return guaranteedOutage + trips*b.condition.roundTrip
}
