package tests

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/nats-io/nats-server/v2/server"
	"github.com/nats-io/nats.go"

	"github.com/natsfabric/natsfabric/balance"
	"github.com/natsfabric/natsfabric/election"
	"github.com/natsfabric/natsfabric/fabric"
	"github.com/natsfabric/natsfabric/internal/base/pause"
	"github.com/natsfabric/natsfabric/internal/natstest"
	"github.com/natsfabric/natsfabric/internal/natstest/nodetest"
)

// clusterLease outlasts a change of the JetStream leader, during which the cluster accepts no writes for 4
// to 8 s, or longer on a busy machine.
const clusterLease = 30 * time.Second

// A clusterWorkload is five members that exchange messages, run an election and share a group, while a test
// disrupts the servers.
type clusterWorkload struct {
	t     *testing.T
	nodes []*fabric.Node
	stop  context.CancelFunc
	wg    sync.WaitGroup

	sent, refused atomic.Int64 // sends that were accepted, and sends that returned an error
	received      atomic.Int64
	terms         atomic.Int64
	failed        chan error // capacity 64; further errors are dropped
}

func newClusterWorkload(t *testing.T, c *natstest.Cluster) *clusterWorkload {
	t.Helper()
	cr := &clusterWorkload{t: t, failed: make(chan error, 64)}
	cr.nodes = nodetest.JoinMany(t, c.URL(), 5, nodetest.WithLease(clusterLease), allowOldServer)
	var ctx context.Context
	ctx, cr.stop = context.WithCancel(t.Context())
	t.Cleanup(func() { cr.stop(); cr.wg.Wait() })
	for i, n := range cr.nodes {
		nodetest.AwaitView(t, n, nodetest.HasMembers(len(cr.nodes)))
		cr.wg.Go(func() { cr.watchMembers(ctx, n) })
		cr.wg.Go(func() { cr.send(ctx, n, nodetest.NumberedPID((i+1)%len(cr.nodes))) })
		cr.wg.Go(func() {
			for range n.Messages(ctx) {
				cr.received.Add(1)
			}
		})
		e := natstest.Must(election.New(n, election.Config{Name: "x"}))(t)
		cr.wg.Go(func() { cr.rotateLeadership(ctx, e) })
		g := natstest.Must(balance.Join(natstest.Within(t, nodetest.WaitTimeout), n, balance.Config{Group: "g", Mode: balance.Overlap, Workers: 2}))(t)
		cr.wg.Go(func() { cr.watchGroup(ctx, g) })
	}
	return cr
}

func (cr *clusterWorkload) fail(err error) {
	select {
	case cr.failed <- err:
	default:
	}
}

// watchMembers fails the test if a member is reported as gone, because all of them stay alive.
func (cr *clusterWorkload) watchMembers(ctx context.Context, n *fabric.Node) {
	for c, err := range n.Changes(ctx) {
		switch {
		case ctx.Err() != nil:
			return
		case err != nil:
			cr.fail(fmt.Errorf("changes of %s: %w", n.PID(), err))
			return
		case c.Kind == fabric.Failed, c.Kind == fabric.Left && c.Member.PID != "guest":
			cr.fail(fmt.Errorf("%s saw: %v of %s, at epoch %d", n.PID(), c.Kind, c.Member.PID, c.Epoch))
		}
	}
}

// send sends a few hundred messages per second. It tolerates a refused message or a missing receiver,
// because a server may be down.
func (cr *clusterWorkload) send(ctx context.Context, n *fabric.Node, to fabric.PID) {
	for pause.For(ctx, 5*time.Millisecond) == nil {
		if n.Send(ctx, to, []byte("hello")) == nil {
			cr.sent.Add(1)
		} else {
			cr.refused.Add(1)
		}
	}
}

// rotateLeadership resigns and campaigns again every half second.
func (cr *clusterWorkload) rotateLeadership(ctx context.Context, e *election.Election) {
	for ctx.Err() == nil {
		err := e.Lead(ctx, func(term context.Context, _ *election.Term) error {
			cr.terms.Add(1)
			pause.For(term, 500*time.Millisecond)
			return nil
		})
		if err != nil && ctx.Err() == nil {
			cr.fail(fmt.Errorf("lead: %w", err))
			return
		}
	}
}

// watchGroup fails the test if the group ends.
func (cr *clusterWorkload) watchGroup(ctx context.Context, g *balance.Group) {
	for _, err := range g.Shares(ctx) {
		if err != nil && ctx.Err() == nil {
			cr.fail(fmt.Errorf("shares: %w", err))
		}
	}
}

// checkPropagation checks that all members still receive updates: they see a change that one member makes,
// and a guest that joins and leaves.
func (cr *clusterWorkload) checkPropagation(c *natstest.Cluster, round int) {
	cr.t.Helper()
	began := time.Now()
	value := strconv.Itoa(round)
	n := cr.nodes[round%len(cr.nodes)]
	if err := n.SetMeta(natstest.Within(cr.t, nodetest.WaitTimeout), map[string]string{"round": value}); err != nil {
		cr.t.Fatalf("round %d: %v", round, err)
	}
	shown := func(v fabric.View) bool {
		return slices.ContainsFunc(v.Members, func(m fabric.Member) bool { return m.PID == n.PID() && m.Meta["round"] == value })
	}
	allSee := func(ok func(fabric.View) bool) {
		for _, o := range cr.nodes {
			nodetest.AwaitView(cr.t, o, ok)
		}
	}
	allSee(shown)
	guest, err := fabric.Join(natstest.Within(cr.t, nodetest.WaitTimeout), fabric.Config{Cluster: "t", PID: "guest", URL: c.URL(), Lease: clusterLease})
	if err != nil {
		cr.t.Fatalf("round %d: a guest: %v", round, err)
	}
	allSee(nodetest.HasMembers(len(cr.nodes) + 1))
	if err := guest.Leave(natstest.Within(cr.t, nodetest.WaitTimeout)); err != nil {
		cr.t.Errorf("round %d: the guest leaves: %v", round, err)
	}
	allSee(nodetest.HasMembers(len(cr.nodes)))
	cr.t.Logf("round %d: all is seen by all after %v; %d messages sent, %d received, %d refused; %d terms",
		round, time.Since(began).Round(time.Millisecond), cr.sent.Load(), cr.received.Load(), cr.refused.Load(), cr.terms.Load())
	select {
	case err := <-cr.failed:
		cr.t.Fatalf("round %d: %v", round, err)
	default:
	}
}

// finish stops the workload, and fails the test unless it made progress.
func (cr *clusterWorkload) finish() {
	cr.t.Helper()
	cr.stop()
	cr.wg.Wait()
	if cr.terms.Load() < 3 || cr.received.Load() < cr.sent.Load()/2 {
		cr.t.Errorf("%d terms, %d of %d messages received", cr.terms.Load(), cr.received.Load(), cr.sent.Load())
	}
}

// TestServersKilled kills each server of a cluster in turn, under load.
func TestServersKilled(t *testing.T) {
	natstest.Slow(t)
	t.Parallel()
	c := natstest.StartProcesses(t, 3)
	cr := newClusterWorkload(t, c)
	if got := natstest.Stream(t, natstest.JetStream(t, c.Connect()), nodetest.Bucket).CachedInfo().Config.Replicas; got != 3 {
		t.Errorf("the bucket has %d replicas, want 3 by default on a cluster", got)
	}
	for i := range 3 {
		victim := i
		if i == 0 {
			victim = c.LeaderOf(nodetest.Bucket) // once, surely, the one that leads the bucket
		}
		c.Kill(victim)
		cr.checkPropagation(c, i)
		c.Start(victim)
		c.WaitReady()
	}
	cr.checkPropagation(c, 3)
	cr.finish()
}

// TestMailReplicas checks that the mail and history streams have as many replicas as the bucket, whichever
// node creates them, and also after the bucket has been given more.
func TestMailReplicas(t *testing.T) {
	natstest.Slow(t)
	c := natstest.StartCluster(t, 3)
	nodetest.Join(t, c.URL(), "a", func(cfg *fabric.Config) { cfg.Replicas = 1 })
	b := nodetest.Join(t, c.URL(), "b")
	natstest.Check(t, b.SendMsg(natstest.Within(t, nodetest.WaitTimeout), &fabric.Message{To: "c", Mode: fabric.Durable}))
	js := natstest.JetStream(t, c.Connect())
	copies := func() (all [4]int) {
		t.Helper()
		for i, name := range []string{nodetest.Bucket, "fab_t_production_mail", "fab_t_production_dead", "fab_t_production_history"} {
			all[i] = natstest.Stream(t, js, name).CachedInfo().Config.Replicas
		}
		return all
	}
	if got := copies(); got != [4]int{1, 1, 1, 1} {
		t.Errorf("replicas %v, want 1 of each", got)
	}
	more := natstest.Stream(t, js, nodetest.Bucket).CachedInfo().Config
	more.Replicas = 3
	natstest.UpdateStream(t, js, more)
	awaitDiagnosis(t, c.URL(), "fabric", "history", "identity", "mail") // fabric: the message waits for c
	for _, run := range []struct {
		dry     bool
		changes int
		want    [4]int
	}{{true, 3, [4]int{3, 1, 1, 1}}, {false, 3, [4]int{3, 3, 3, 3}}, {false, 0, [4]int{3, 3, 3, 3}}} {
		changes, err := fabric.Repair(natstest.Within(t, nodetest.WaitTimeout), fabric.Config{Cluster: "t", URL: c.URL()}, 3, run.dry)
		if got := copies(); err != nil || len(changes) != run.changes || got != run.want {
			t.Errorf("Repair (dry %v) = %v, %v, and there are %v replicas; want %d changes and %v", run.dry, changes, err, got, run.changes, run.want)
		}
	}
	awaitDiagnosis(t, c.URL(), "fabric", "identity")
	c.Kill(c.LeaderOf("fab_t_production_mail"))
	late := nodetest.Join(t, c.URL(), "c", func(cfg *fabric.Config) { cfg.Mailbox.On = true })
	if m, err := late.Receive(natstest.Within(t, nodetest.WaitTimeout)); err != nil || m.From != "b" {
		t.Errorf("without the server that led the mail: %v, %v", m, err)
	}
}

// joinFailureTimeout is how long Join may take to report an error that retrying cannot fix.
const joinFailureTimeout = 10 * time.Second

// joinError returns the error of a Join that must fail within joinFailureTimeout.
func joinError(t *testing.T, cfg fabric.Config) error {
	t.Helper()
	cfg.Cluster, cfg.PID = "t", "a"
	began := time.Now()
	n, err := fabric.Join(natstest.Within(t, nodetest.WaitTimeout), cfg)
	if err == nil {
		nodetest.Leave(t, n)
		t.Fatal("Join succeeded")
	}
	if took := time.Since(began); took > joinFailureTimeout {
		t.Errorf("Join failed after %v: %v", took, err)
	}
	return err
}

func TestNoJetStream(t *testing.T) {
	url := nodetest.StartWithoutJetStream(t)
	for _, passive := range []bool{false, true} {
		if err := joinError(t, fabric.Config{URL: url, Passive: passive}); !errors.Is(err, fabric.ErrNoJetStream) {
			t.Errorf("Join (passive %t) = %v, want ErrNoJetStream", passive, err)
		}
	}
}

// TestOldServer has a responder that answers as a server from before API level 1.
func TestOldServer(t *testing.T) {
	for _, answer := range []string{`{"type":"io.nats.jetstream.api.v1.account_info_response","api":{"total":1,"errors":0}}`, `{"api":{"level":0}}`} {
		url := nodetest.StartWithoutJetStream(t)
		natstest.Subscribe(t, natstest.Dial(t, url), "$JS.API.INFO", func(m *nats.Msg) { _ = m.Respond([]byte(answer)) })
		err := joinError(t, fabric.Config{URL: url})
		if !errors.Is(err, fabric.ErrOldServer) || !strings.Contains(err.Error(), "level") {
			t.Errorf("Join where INFO answers %s = %v, want ErrOldServer", answer, err)
		}
	}
}

// requiredSubjects are the subjects for which a member needs permission. Join must name the one that is
// missing.
var requiredSubjects = map[string][]string{
	"publish": {
		"$JS.API.INFO", "$JS.API.STREAM.INFO." + nodetest.Bucket, "$JS.API.STREAM.CREATE." + nodetest.Bucket, "$JS.API.STREAM.MSG.GET." + nodetest.Bucket,
		"$KV.fab_t_production.b", "$KV.fab_t_production.c.p.a", "$KV.fab_t_production.s.a", "fab.t.production.y.*.a",
	},
	"subscribe": {
		"fab.t.production.u.a.*", "fab.t.production.b.*", "fab.t.production.s.a.*.*", "fab.t.production.r.a.>", "fab._.*.>",
		"fab.t.production.y.open.*", "fab.t.production.y.view-members.*", "fab.t.production.y.suspect.*",
		"fab.t.production.kv.>", "fab.t.production.i.a.>",
	},
}

// TestMissingPermission joins as a user who lacks one of the subjects, in turn.
func TestMissingPermission(t *testing.T) {
	natstest.Slow(t)
	t.Parallel()
	for op, subjects := range requiredSubjects {
		for _, subject := range subjects {
			t.Run(op+" "+subject, func(t *testing.T) {
				t.Parallel()
				err := joinError(t, fabric.Config{URL: startDenying(t, op, subject)})
				p, ok := errors.AsType[*fabric.PermissionError](err)
				if !ok || p.Op != op || !server.SubjectsCollide(subject, p.Subject) {
					t.Errorf("Join = %v, want a PermissionError for %s %q", err, op, subject)
				}
			})
		}
	}
}

// TestMissingPermissionLent checks the same on a connection that the application provides, whose errors are
// not passed to the node.
func TestMissingPermissionLent(t *testing.T) {
	natstest.Slow(t)
	for subject, op := range map[string]string{
		"fab.t.production.r.a.>": "subscribe", "fab._.*.>": "subscribe", "$JS.API.STREAM.INFO." + nodetest.Bucket: "publish", "$KV.fab_t_production.c.p.a": "publish",
	} {
		nc := natstest.Dial(t, startDenying(t, op, subject), nats.ErrorHandler(func(*nats.Conn, *nats.Subscription, error) {}))
		err := joinError(t, fabric.Config{Conn: nc})
		if p, ok := errors.AsType[*fabric.PermissionError](err); !ok || p.Subject != subject {
			t.Errorf("Join = %v, want a PermissionError for %q", err, subject)
		}
	}
}

// startDenying starts a server whose only user may do everything but op on subject.
func startDenying(t *testing.T, op, subject string) string {
	s := natstest.Start(t, func(o *server.Options) {
		p, but := &server.Permissions{}, &server.SubjectPermission{Allow: []string{">"}, Deny: []string{subject}}
		if op == "publish" {
			p.Publish = but
		} else {
			p.Subscribe = but
		}
		o.Users = []*server.User{{Username: "u", Password: "p", Permissions: p}}
	})
	return strings.Replace(s.URL(), "nats://", "nats://u:p@", 1)
}
