package security

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net/url"
	"strings"
	"testing"
	"time"

	"github.com/nats-io/nats-server/v2/server"
	"github.com/nats-io/nats.go"

	"github.com/natsfabric/natsfabric/balance"
	"github.com/natsfabric/natsfabric/fabric"
	"github.com/natsfabric/natsfabric/internal/coordination/inside"
	"github.com/natsfabric/natsfabric/internal/kv"
	"github.com/natsfabric/natsfabric/internal/natstest"
	"github.com/natsfabric/natsfabric/internal/natstest/nodetest"
	"github.com/natsfabric/natsfabric/internal/ops/permission"
)

// TestPermissionsSuffice: with the allow-list of its role everything that a node
// does works, in each layout, and the server refuses nothing.
func TestPermissionsSuffice(t *testing.T) {
	forEachLayout(t, func(t *testing.T, r *nodetest.SecuredFabric) {
		r.CreateBucket()
		c1, c2, m1, o1 := r.Join("c1"), r.Join("c2"), r.Join("m1"), r.Join("o1")
		nodetest.AwaitView(t, o1, nodetest.HasMembers(3))
		for _, from := range []*fabric.Node{c1, m1, o1} {
			nodetest.CheckMessaging(t, from, c2)
			nodetest.CheckMessaging(t, from, m1)
		}
		checkTopicsAndStreams(t, m1, c2, o1)
		checkElection(t, c1, m1, o1)
		checkGroup(t, balance.Overlap, c1, m1)
		checkGroup(t, balance.StrictIndex, c1, m1)
		natstest.Check(t, m1.SetMeta(natstest.Within(t, nodetest.WaitTimeout), map[string]string{"zone": "a"}))
		nodetest.AwaitView(t, o1, func(v fabric.View) bool {
			return len(v.Members) == 3 && v.Members[2].Meta["zone"] == "a"
		})
		nodetest.Leave(t, c1) // the coordinator, perhaps: the other candidate takes over
		nodetest.AwaitView(t, m1, nodetest.HasMembers(2))
		nodetest.Leave(t, o1, m1)
		nodetest.AwaitView(t, c2, nodetest.HasMembers(1))
		nodetest.CheckNoViolations(t, r.Server)
	})
}

// TestNamesOfHosts: the same holds, with mail, for PIDs with dots in a fabric with underscores. Everybody
// sees the names as they were given.
func TestNamesOfHosts(t *testing.T) {
	natstest.Slow(t)
	t.Parallel()
	hosts := map[fabric.PID]fabric.Role{
		"root.example.com": fabric.RoleAdmin, "c.example.com": fabric.RoleCandidate, "m.example.com": fabric.RoleMember, "o.example.com": fabric.RoleObserver,
	}
	for _, layout := range permission.Layouts {
		t.Run(string(layout), func(t *testing.T) {
			t.Parallel()
			r := nodetest.NewSecuredFabric(t, fabric.Config{Cluster: "a_b", Env: "c_"}, hosts, layout)
			root := r.Join("root.example.com")
			natstest.Check(t, fabric.CreateMailboxes(natstest.Within(t, nodetest.WaitTimeout), r.ConfigAs("root.example.com"), "m.example.com"))
			c, m, o := r.Join("c.example.com"), r.Join("m.example.com", withMailbox), r.Join("o.example.com")
			for _, from := range []*fabric.Node{c, o} {
				nodetest.CheckMessaging(t, from, m)
			}
			checkTopicsAndStreams(t, m, c, o)
			checkElection(t, c, m, o)
			checkGroup(t, balance.Overlap, c, m)
			checkGroup(t, balance.StrictIndex, c, m)
			ctx := natstest.Within(t, nodetest.WaitTimeout)
			for _, text := range []string{"letter", "poison"} {
				natstest.Check(t, c.SendMsg(ctx, &fabric.Message{To: m.PID(), Mode: fabric.Durable, Data: []byte(text)}))
			}
			for done := false; !done; {
				got, err := m.Receive(ctx)
				natstest.Check(t, err)
				if string(got.Data) == "poison" {
					err, done = got.Done(ctx, errors.New("not today")), got.Attempt() == fabric.DefaultMailAttempts
				} else if got.Mode == fabric.Durable {
					err = got.Done(ctx, nil)
				}
				if err != nil || got.From != c.PID() && got.Mode == fabric.Durable {
					t.Errorf("from %s: %v", got.From, err)
				}
			}
			natstest.Eventually(t, "a dead letter", func() bool { return m.Stats().Parked > 0 })
			for d, err := range root.DeadLetters(ctx) {
				if err != nil || d.Message.From != c.PID() || d.Message.To != m.PID() || d.Message.ID == 0 {
					t.Errorf("dead letter %+v of %+v, %v", d, d.Message, err)
				}
			}
			nodetest.Until(t, func() error { // the message leaves its mailbox after the dead letter is stored
				counts, err := root.Mail(ctx)
				return nodetest.ErrorUnless(err == nil && len(counts) == 1 && counts[0] == fabric.MailCount{PID: m.PID(), Mailbox: true}, "Mail = %v, %v", counts, err)
			})
			user := string(root.PID())
			if layout != permission.Shared {
				user += ".ctl"
			}
			nc := r.Server.Connect(nats.UserInfo(user, r.Password), nats.CustomInboxPrefix(fabric.InboxPrefix("a_b", "c_", root.PID())))
			for subject, size := range storedSizes(t, nc, kv.StreamOf(kv.Name("a_b", "c_"))) {
				if size > 4096 { // with what the server adds for an import
					t.Errorf("%s takes %d bytes", subject, size)
				}
			}
			nodetest.CheckNoViolations(t, r.Server)
		})
	}
}

// checkTopicsAndStreams makes two members use topics, services, streams and Gather. An observer publishes
// and sends requests.
func checkTopicsAndStreams(t *testing.T, a, b, observer *fabric.Node) {
	t.Helper()
	ctx := natstest.Within(t, nodetest.WaitTimeout)
	topic := natstest.Must(b.JoinTopic(ctx, "news"))(t)
	defer topic.Leave()
	for _, n := range []*fabric.Node{a, observer} {
		if err := n.Publish(ctx, "news", []byte("news")); err != nil {
			t.Errorf("Publish of %s = %v", n.PID(), err)
		}
		for got := false; !got; {
			m := natstest.Must(b.Receive(ctx))(t)
			got = m.From == n.PID() && string(m.Data) == "news"
		}
	}
	serving, stop := context.WithCancel(ctx)
	served := natstest.Go(func() error {
		return b.Serve(serving, "work", 1, func(context.Context, *fabric.Message) ([]byte, error) { return []byte("done"), nil })
	})
	for _, n := range []*fabric.Node{a, observer} {
		if m := anycast(t, n); string(m.Data) != "done" {
			t.Errorf("Anycast of %s = %v", n.PID(), m)
		}
	}
	stop()
	<-served
	stream := natstest.Must(a.OpenStream(ctx, b.PID(), "bytes", -1))(t)
	read := natstest.Go(func() error {
		in, err := b.AcceptStream(ctx)
		if err != nil {
			return err
		}
		defer in.Close()
		data, err := io.ReadAll(in)
		return errors.Join(err, nodetest.ErrorUnless(len(data) == 1<<20, "%d bytes", len(data)))
	})
	_, err := stream.Write(make([]byte, 1<<20))
	if err := errors.Join(err, stream.Close(), <-read); err != nil {
		t.Errorf("the stream: %v", err)
	}
	answering, done := context.WithCancel(ctx)
	defer done()
	go b.Handle(answering, 1, func(context.Context, *fabric.Message) ([]byte, error) { return []byte("here"), nil })
	answers := 0
	for _, err := range observer.Gather(ctx, fabric.Query{Count: 1}, nil) {
		if err != nil {
			t.Errorf("Gather: %v", err)
		}
		answers++
	}
	if answers != 1 {
		t.Errorf("Gather: %d answers", answers)
	}
}

// anycast sends a request to the service "work" as soon as a node serves it.
func anycast(t *testing.T, n *fabric.Node) *fabric.Message {
	t.Helper()
	for ctx := natstest.Within(t, nodetest.WaitTimeout); ; {
		if m, err := n.Anycast(ctx, "work", nil); !errors.Is(err, fabric.ErrNoReceiver) || ctx.Err() != nil {
			natstest.Check(t, err)
			return m
		}
	}
}

// checkElection checks that a candidate can lead an election, that a member cannot, and that everybody sees
// the leader.
func checkElection(t *testing.T, candidate, member, observer *fabric.Node) {
	t.Helper()
	ctx := natstest.Within(t, nodetest.WaitTimeout)
	term := nodetest.Campaign(t, nodetest.BillingElection(candidate))
	if _, err := nodetest.BillingElection(member).Campaign(ctx); !errors.Is(err, fabric.ErrNotCandidate) {
		t.Errorf("Campaign of a member = %v, want ErrNotCandidate", err)
	}
	for _, n := range []*fabric.Node{member, observer} {
		if l, err := nodetest.BillingElection(n).Leader(ctx); err != nil || l.PID != candidate.PID() {
			t.Errorf("Leader as %s sees it = %v, %v, want %s", n.PID(), l, err, candidate.PID())
		}
	}
	long := strings.Repeat("7", 30_000) // it takes pages
	natstest.Check(t, term.Put(ctx, "at", []byte(long)))
	if v, err := term.Get(ctx, "at"); err != nil || string(v) != long {
		t.Errorf("Get = %d bytes, %v", len(v), err)
	}
	natstest.Check(t, term.Resign(ctx))
}

// checkGroup makes the nodes join a group, share its indices and leave.
func checkGroup(t *testing.T, mode balance.Mode, nodes ...*fabric.Node) {
	t.Helper()
	ctx := natstest.Within(t, nodetest.WaitTimeout)
	var groups []*balance.Group
	for _, n := range nodes {
		g, err := balance.Join(ctx, n, balance.Config{
			Group: fmt.Sprint("crawl", mode), Workers: 2, Mode: mode, OnChange: func(balance.Share) {},
		})
		natstest.Check(t, err)
		groups = append(groups, g)
	}
	for _, g := range groups {
		natstest.Eventually(t, "all to have their shares", func() bool { return g.Share().Total == 2*len(nodes) })
	}
	for i, g := range groups {
		if first := g.Share().First; mode != balance.Overlap {
			if err := g.Put(ctx, first, fmt.Sprint("done-", i), []byte("7")); err != nil {
				t.Errorf("Put under index %d = %v", first, err)
			}
		}
		natstest.Check(t, g.Leave(ctx))
	}
}

// TestPermissionsTakeover: a candidate that dies is ended and succeeded by another,
// with the permissions of its role, while members and observers see it.
func TestPermissionsTakeover(t *testing.T) {
	natstest.Slow(t)
	forEachLayout(t, func(t *testing.T, r *nodetest.SecuredFabric) {
		r.CreateBucket()
		c1, c2, m1 := r.Join("c1", func(c *fabric.Config) { c.Lease = 3 * time.Second }), r.Join("c2"), r.Join("m1")
		nodetest.AwaitView(t, m1, nodetest.HasMembers(3))
		nodetest.Campaign(t, nodetest.BillingElection(c1))
		inside.Host(c1).Control.Close() // so nothing is given back
		inside.Host(c1).Messages.Close()
		term := nodetest.Campaign(t, nodetest.BillingElection(c2))
		claim := natstest.Must(inside.Host(c2).Session.Bucket().Get(t.Context(), "c.p.c1"))(t)
		if term.Number() != 2 || !strings.Contains(string(claim.Value), `"dead"`) {
			t.Errorf("term %d after the claim %s, want term 2 after a death", term.Number(), claim.Value)
		}
		nodetest.AwaitView(t, m1, nodetest.HasMembers(2))
		nodetest.CheckNoViolations(t, r.Server)
	})
}

// TestPermissionsDomain: the bucket is behind a JetStream domain, and the allow-list
// on the leaf is under that domain's prefix.
func TestPermissionsDomain(t *testing.T) {
	port := natstest.Must(natstest.FreePort())(t)
	hub := natstest.Start(t, func(o *server.Options) {
		o.JetStreamDomain, o.ServerName = "hub", "hub"
		o.LeafNode = server.LeafNodeOpts{Host: "127.0.0.1", Port: port}
	})
	root := nodetest.Join(t, hub.URL(), "root")
	leaf := natstest.Start(t, func(o *server.Options) {
		o.ServerName, o.JetStreamDomain = "leaf", "leaf"
		o.LeafNode.Remotes = []*server.RemoteLeafOpts{{URLs: []*url.URL{{Scheme: "nats-leaf", Host: fmt.Sprintf("127.0.0.1:%d", port)}}}}
		for pid, role := range map[fabric.PID]fabric.Role{"c1": fabric.RoleCandidate, "m1": fabric.RoleMember} {
			o.Users = append(o.Users, userOf(fabric.Config{Cluster: "t", PID: pid, Domain: "hub"}, fabric.Scope{Role: role}))
		}
	})
	probe := leaf.Connect(nats.UserInfo("c1", "p"), nats.CustomInboxPrefix(fabric.InboxPrefix("t", "", "c1")))
	natstest.Eventually(t, "the leaf to find its hub", func() bool {
		_, err := probe.Request("$JS.hub.API.INFO", nil, time.Second)
		return err == nil
	})
	at := func(pid fabric.PID, role fabric.Role) *fabric.Node {
		return nodetest.Join(t, leaf.URL(), pid, func(c *fabric.Config) {
			c.Domain, c.Role, c.NATS = "hub", role, []nats.Option{nats.UserInfo(string(pid), "p")}
		})
	}
	c1, m1 := at("c1", fabric.RoleCandidate), at("m1", fabric.RoleMember)
	nodetest.AwaitView(t, m1, nodetest.HasMembers(3))
	nodetest.CheckMessaging(t, m1, root)
	nodetest.CheckMessaging(t, root, m1)
	checkElection(t, c1, m1, root)
	nodetest.Leave(t, root)
	nodetest.AwaitView(t, m1, nodetest.HasMembers(2))
	nodetest.CheckNoViolations(t, leaf)
}
