//go:build unix

package tests

import (
	"bytes"
	"context"
	"errors"
	"testing"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"github.com/natsfabric/natsfabric/embedded"
	"github.com/natsfabric/natsfabric/fabric"
	"github.com/natsfabric/natsfabric/internal/base/pause"
	"github.com/natsfabric/natsfabric/internal/natstest"
	"github.com/natsfabric/natsfabric/internal/natstest/nodetest"
)

const (
	// storedValueSubject is the subject of the value that a replicaSite stores.
	storedValueSubject = "$KV.fab_t_production.e.billing.cursor"
	// streamOperationTimeout limits an operation. A move waits twice until no read can be stale.
	streamOperationTimeout = 3 * time.Minute
	// An operation that fails is repeated for longer than the election of a new leader takes.
	maxOperationAttempts = 8
	operationRetryDelay  = 3 * time.Second
	// awaitedLag is how long a server lags if the operation waits for all replicas.
	awaitedLag = 10 * time.Second
	// replicaSiteLease outlasts a change of the JetStream leader. A move waits longer anyway.
	replicaSiteLease = 15 * time.Second
)

// A replicaSite is a fabric on three servers that sync every write, as embedded servers do.
type replicaSite struct {
	t       *testing.T
	cluster *natstest.Cluster
	url     string // of a server that never lags

	value []byte // the record under storedValueSubject, which no operation may lose
	store string // for a migration: that of a stopped server
}

// laggingServer is the server that a fault makes lag. Clients use another one.
const laggingServer = 2

// A streamOperation changes or recreates a stream.
type streamOperation struct {
	name    string
	prepare func(s *replicaSite)
	run     func(ctx context.Context, s *replicaSite) error

	awaitsReplicas bool // it does not return while a replica lags
	leavesEmpty    bool // it leaves an empty stream or none, so the test fills the fabric again
	gate           bool
}

// A replicaFault makes replicas store messages after an operation has changed the settings.
type replicaFault struct {
	name string
	// begin is called before the operation, and end after it.
	begin, end func(c *natstest.Cluster)

	lags bool // a server lags between begin and end
	gate bool
}

var streamOperations = []streamOperation{
	{
		name:    "repair --min-token",
		prepare: func(s *replicaSite) { s.fill(3) },
		run:     func(ctx context.Context, s *replicaSite) error { return moveBucket(ctx, s.admin()) },
		gate:    true,
	},
	{
		name: "repair",
		prepare: func(s *replicaSite) {
			s.fillAndEditBucket(func(cfg *jetstream.StreamConfig) { cfg.MaxMsgsPerSubject = 5 })
		},
		run:            func(ctx context.Context, s *replicaSite) error { return s.repair(ctx, 0) },
		awaitsReplicas: true,
	},
	{
		name:    "repair --mail",
		prepare: (*replicaSite).useHighMailSequences,
		run: func(ctx context.Context, s *replicaSite) error {
			_, err := fabric.RenewMail(ctx, s.admin(), false)
			return err
		},
		leavesEmpty: true,
	},
	{
		name: "edit --replicas",
		prepare: func(s *replicaSite) {
			s.fill(3)
			natstest.Check(s.t, moveBucket(natstest.Within(s.t, streamOperationTimeout), s.admin()))
		},
		run: func(ctx context.Context, s *replicaSite) error {
			if err := s.repair(ctx, 1); err != nil {
				return err
			}
			return s.repair(ctx, 3)
		},
		awaitsReplicas: true,
	},
	{
		name: "edit --bucket-bytes --history",
		prepare: func(s *replicaSite) {
			s.fillAndEditBucket(func(cfg *jetstream.StreamConfig) { cfg.MaxBytes = 1 << 20 })
		},
		run: func(ctx context.Context, s *replicaSite) error {
			if _, err := fabric.GrowBucket(ctx, s.admin(), 2<<20, false); err != nil {
				return err
			}
			return fabric.Record(ctx, s.admin(), 8<<20)
		},
	},
	{
		name:    "server migrate",
		prepare: (*replicaSite).fillStandaloneStore,
		run: func(ctx context.Context, s *replicaSite) error {
			nc, err := nats.Connect(s.url)
			if err != nil {
				return err
			}
			defer nc.Close()
			_, err = embedded.Migrate(ctx, s.store, nc, 3)
			return err
		},
		awaitsReplicas: true,
	},
	{
		name:    "lost bucket",
		prepare: func(s *replicaSite) { s.fill(3) },
		run: func(ctx context.Context, s *replicaSite) error {
			ctx, cancel := context.WithTimeout(ctx, operationRetryDelay)
			defer cancel()
			err := natstest.JetStream(s.t, natstest.Dial(s.t, s.url)).DeleteStream(ctx, nodetest.Bucket)
			if errors.Is(err, jetstream.ErrStreamNotFound) {
				return nil // an earlier attempt has got no reply
			}
			return err
		},
		leavesEmpty: true,
	},
}

var replicaFaults = []replicaFault{
	{
		// The server misses every change, and then takes the last settings.
		name:  "one stopped",
		begin: func(c *natstest.Cluster) { c.Stop(laggingServer) },
		end:   func(c *natstest.Cluster) { c.Start(laggingServer) },
		lags:  true,
	},
	{
		// Each server replays its log with the last settings.
		name:  "all killed",
		begin: func(*natstest.Cluster) {},
		end: func(c *natstest.Cluster) {
			for i := range 3 {
				c.Kill(i)
			}
			for i := range 3 {
				c.Start(i)
			}
		},
		gate: true,
	},
}

// TestEveryReplicaKeepsTheRecords runs each operation that changes or recreates a stream with each
// fault. Afterwards all replicas of all streams must be equal, and have the stored value.
func TestEveryReplicaKeepsTheRecords(t *testing.T) {
	natstest.Gate(t)
	t.Parallel()
	for _, op := range streamOperations {
		for _, fault := range replicaFaults {
			t.Run(op.name+", "+fault.name, func(t *testing.T) {
				if !op.gate || !fault.gate {
					natstest.Slow(t)
				}
				t.Parallel()
				c := natstest.StartSetup(t, 3, natstest.Setup{SyncAlways: true})
				s := &replicaSite{t: t, cluster: c, url: c.URLs()[0]}
				op.prepare(s)

				s.runWithFault(op, fault)

				c.WaitReady()
				c.CheckReplicas()
				if got := s.readValue(s.url); !bytes.Equal(got, s.value) {
					t.Errorf("the stored value is %q, want %q", got, s.value)
				}
			})
		}
	}
}

// runWithFault runs an operation between the beginning and the end of a fault.
func (s *replicaSite) runWithFault(op streamOperation, fault replicaFault) {
	ctx := natstest.Within(s.t, streamOperationTimeout)
	fault.begin(s.cluster)
	if op.awaitsReplicas && fault.lags {
		done := natstest.Go(func() error { return s.finish(ctx, op) })
		time.Sleep(awaitedLag)
		fault.end(s.cluster)
		natstest.Check(s.t, <-done)
		return
	}

	natstest.Check(s.t, s.finish(ctx, op))
	if op.leavesEmpty {
		s.fill(3)
	}
	fault.end(s.cluster)
}

// finish runs an operation, and repeats it after an error, as an operator would. Not every
// operation retries a request that has gone to the lagging server.
func (s *replicaSite) finish(ctx context.Context, op streamOperation) error {
	for attempt := 1; ; attempt++ {
		err := op.run(ctx, s)
		if err == nil || attempt == maxOperationAttempts || pause.For(ctx, operationRetryDelay) != nil {
			return err
		}
		s.t.Logf("attempt %d: %v", attempt, err)
	}
}

func (s *replicaSite) admin() fabric.Config { return nodetest.Config(s.url, "admin") }

// join joins the fabric with a mailbox. Streams that this creates get so many replicas.
func (s *replicaSite) join(url string, replicas int) *fabric.Node {
	return nodetest.Join(s.t, url, "writer", nodetest.WithLease(replicaSiteLease), func(cfg *fabric.Config) {
		cfg.Replicas = replicas
		cfg.Mailbox.On = true
	})
}

// fill stores a value and a durable message on the cluster.
func (s *replicaSite) fill(replicas int) { s.fillAt(s.url, replicas) }

func (s *replicaSite) fillAt(url string, replicas int) {
	n := s.join(url, replicas)
	ctx := natstest.Within(s.t, nodetest.WaitTimeout)
	term := nodetest.Campaign(s.t, nodetest.BillingElection(n))
	natstest.Check(s.t, term.Put(ctx, "cursor", []byte(time.Now().String())))
	natstest.Check(s.t, n.SendMsg(ctx, &fabric.Message{To: "absent", Data: []byte("hello"), Mode: fabric.Durable}))
	nodetest.Leave(s.t, n)
	s.value = s.readValue(url)
}

// readValue reads the record of the stored value from the bucket's leader.
func (s *replicaSite) readValue(url string) []byte {
	s.t.Helper()
	st := natstest.Stream(s.t, natstest.JetStream(s.t, natstest.Dial(s.t, url)), nodetest.Bucket)
	m, err := st.GetLastMsgForSubject(natstest.Within(s.t, nodetest.WaitTimeout), storedValueSubject)
	if err != nil {
		s.t.Fatalf("read %s: %v", storedValueSubject, err)
	}
	return m.Data
}

// fillAndEditBucket fills the fabric, and changes its bucket as another administrator might.
func (s *replicaSite) fillAndEditBucket(change func(*jetstream.StreamConfig)) {
	s.fill(3)
	js := natstest.JetStream(s.t, natstest.Dial(s.t, s.url))
	cfg := natstest.Stream(s.t, js, nodetest.Bucket).CachedInfo().Config
	change(&cfg)
	natstest.UpdateStream(s.t, js, cfg)
}

// useHighMailSequences gives the fabric an empty mail stream as early releases created it.
func (s *replicaSite) useHighMailSequences() {
	nodetest.Leave(s.t, s.join(s.url, 3))
	js := natstest.JetStream(s.t, natstest.Dial(s.t, s.url))
	cfg := natstest.Stream(s.t, js, "fab_t_production_mail").CachedInfo().Config
	natstest.DeleteStream(s.t, js, cfg.Name)
	cfg.FirstSeq = uint64(time.Now().UnixMicro())
	natstest.CreateStream(s.t, js, cfg)

	changes := natstest.Must(fabric.RenewMail(natstest.Within(s.t, nodetest.WaitTimeout), s.admin(), true))(s.t)
	if len(changes) != 1 {
		s.t.Fatalf("RenewMail would change %v, want one stream", changes)
	}
}

// fillStandaloneStore leaves a fabric whose bucket has been moved in the store of a stopped server.
func (s *replicaSite) fillStandaloneStore() {
	server := natstest.Start(s.t)
	s.fillAt(server.URL(), 1)
	natstest.Check(s.t, moveBucket(natstest.Within(s.t, streamOperationTimeout), nodetest.Config(server.URL(), "admin")))
	server.Stop()
	s.store = server.StoreDir()
}

// moveBucket raises the tokens so far that the records are moved to a new bucket.
func moveBucket(ctx context.Context, admin fabric.Config) error {
	_, err := fabric.RaiseTokens(ctx, admin, uint64(time.Now().Add(time.Hour).UnixMicro()), false)
	return err
}

// repair corrects the settings, and sets the number of replicas unless that is 0.
func (s *replicaSite) repair(ctx context.Context, replicas int) error {
	_, err := fabric.Repair(ctx, s.admin(), replicas, false)
	return err
}
