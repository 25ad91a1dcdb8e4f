//go:build unix

package tests

import (
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"regexp"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/nats-io/nats.go"

	"github.com/natsfabric/natsfabric/balance"
	"github.com/natsfabric/natsfabric/fabric"
	"github.com/natsfabric/natsfabric/internal/natstest"
	"github.com/natsfabric/natsfabric/internal/natstest/nodetest"
	"github.com/natsfabric/natsfabric/internal/ops/permission"
)

// releaseBeforeAliases returns the last release without aliases of services and without OnRequest.
func releaseBeforeAliases() *release {
	return releases[slices.IndexFunc(releases, func(r *release) bool { return r.level == 5 })]
}

// withOldPermissions returns the fabric shop on a server whose accounts that release has printed,
// and the URL for its user "old". The user "narrow" may only use the service stock.
func withOldPermissions(t *testing.T) (r *nodetest.SecuredFabric, oldURL string) {
	r = &nodetest.SecuredFabric{T: t, Layout: permission.Shared, Base: fabric.Config{Cluster: "shop"}, Password: "secret", Roles: map[fabric.PID]fabric.Role{
		"root": fabric.RoleAdmin, "old": fabric.RoleAdmin, "c1": fabric.RoleCandidate,
		"m1": fabric.RoleMember, "m2": fabric.RoleMember, "narrow": fabric.RoleMember, "o1": fabric.RoleObserver,
	}}
	args := []string{"permissions", "-k", "shop", "--accounts", "shared", "--only-service", "narrow=stock"}
	for pid, role := range r.Roles {
		args = append(args, fmt.Sprint(pid, "=", role))
	}
	accounts := run(t, releaseBeforeAliases().fabricNode(t), args...)
	accounts = regexp.MustCompile(`\$FABRIC_PASSWORD_\w+`).ReplaceAllString(accounts, r.Password)

	r.Server = natstest.Start(t, nodetest.WithServerConfig(t, accounts))
	r.CreateBucket()
	return r, strings.Replace(r.Server.URL(), "//", "//old:"+r.Password+"@", 1)
}

func replyWith(text string) func(context.Context, *fabric.Message) ([]byte, error) {
	return func(context.Context, *fabric.Message) ([]byte, error) { return []byte(text), nil }
}

func awaitMembership(t *testing.T, n *fabric.Node, pid fabric.PID, want bool) {
	t.Helper()
	natstest.Eventually(t, fmt.Sprint("the view to have ", pid, ": ", want), func() bool {
		return slices.ContainsFunc(n.View().Members, func(m fabric.Member) bool { return m.PID == pid }) == want
	})
}

func TestComponentsBesideAnEarlierRelease(t *testing.T) {
	natstest.Slow(t)
	old := releaseBeforeAliases()
	carts := old.program(t, "carts", "build", "./examples/carts")
	t.Parallel()
	r, oldURL := withOldPermissions(t)
	ctx := natstest.Within(t, nodetest.WaitTimeout)
	node, client := r.Join("c1"), r.Join("m1")
	go node.Handle(ctx, 8, replyWith(""))
	natstest.Check(t, node.SetMetaKey(ctx, "zone", "eu"))

	for _, topic := range []string{"prices", "orders.created"} {
		go node.HandleTopic(ctx, topic, 1, replyWith("from the topic"))
		natstest.Eventually(t, "a reply on "+topic, func() bool {
			for _, err := range client.Gather(ctx, fabric.Query{Topic: topic, Count: 1}, nil) {
				return err == nil
			}
			return false
		})
	}
	got := run(t, old.fabricNode(t), "gather", "-s", oldURL, "-k", "shop", "-i", "old", "--topic", "prices", "--replies", "1", "--silence", "10s", "x")
	if !strings.Contains(got, "from the topic") {
		t.Errorf("the old release gathers %q, want the reply of HandleTopic", got)
	}

	// The old example is a member of the same group. It makes a request for each line of its input.
	group := natstest.Must(balance.Join(ctx, node, balance.Config{
		Group: "carts", Partitions: 64, MoveBudget: -1, Mode: balance.StrictIndex, OnRevoke: func(context.Context, []int) {},
		OnRequest: replyWith(`["new"]`),
	}))(t)
	cmd := exec.Command(carts, "old")
	cmd.Env = append(os.Environ(), "FABRIC_SERVER="+oldURL)
	var lines []string
	shop := spawn(t, "old carts", cmd, func(line []byte) { lines = append(lines, string(line)) })
	keyOf := map[fabric.PID]string{}
	natstest.Eventually(t, "both members to own keys", func() bool {
		clear(keyOf)
		for i := range 64 {
			keyOf[group.Partitions().Owner(fmt.Sprint(i))] = fmt.Sprint(i)
		}
		return keyOf["old"] != "" && keyOf["c1"] != ""
	})

	if reply := natstest.Must(group.Request(ctx, keyOf["old"], []byte("apple")))(t); string(reply.Data) != `["apple"]` {
		t.Errorf("the old member replies %s, want a cart with the apple", reply.Data)
	}
	fmt.Fprintln(shop.stdin, keyOf["c1"], "pear")
	shop.until("the reply of OnRequest", func() bool {
		return slices.ContainsFunc(lines, func(line string) bool { return strings.Contains(line, "has [new] <nil>") })
	})
	nodetest.CheckNoViolations(t, r.Server)
}

func TestGoneMembersBesideAnEarlierRelease(t *testing.T) {
	natstest.Slow(t)
	program := releaseBeforeAliases().fabricNode(t)
	t.Parallel()
	r, oldURL := withOldPermissions(t)
	ctx := t.Context()
	old := launchBuild(t, program, oldURL, "run", "-k", "shop", "-i", "old", "--ttl", "15s", "--serve", "stock")
	old.awaitOutput("joined") // so it coordinates
	replica, caller := r.Join("c1"), r.Join("o1")
	go replica.Serve(ctx, "stock", 1, replyWith(""))
	awaitReplyFrom := func(pid fabric.PID) {
		t.Helper()
		natstest.Eventually(t, "a reply from "+string(pid), func() bool {
			reply, err := caller.Anycast(natstest.Within(t, 200*time.Millisecond), "stock", nil)
			return err == nil && reply.From == pid
		})
	}

	leaver := r.Join("m2")
	awaitMembership(t, caller, "m2", true)
	go func() {
		leaver.Receive(ctx)
		leaver.Leave(ctx)
	}()
	if _, err := caller.Request(natstest.Within(t, nodetest.WaitTimeout), "m2", nil); !errors.Is(err, fabric.ErrUnknownOutcome) {
		t.Errorf("a request to a member that leaves: %v, want ErrUnknownOutcome", err)
	}

	link := r.Server.Link()
	frozen := r.Join("m1", func(c *fabric.Config) {
		c.Lease = 3 * time.Second
		c.NATS = append(c.NATS, nats.InProcessServer(link), nats.NoReconnect())
	})
	go frozen.Serve(ctx, "stock", 1, replyWith(""))
	awaitReplyFrom("m1")
	awaitMembership(t, caller, "m1", true)
	link.Cut()
	awaitMembership(t, caller, "m1", false)
	for range 3 {
		awaitReplyFrom("old") // an alias would leave it idle
	}

	old.signal(syscall.SIGTERM)
	awaitMembership(t, replica, "old", false)
	awaitMembership(t, caller, "old", false)
	for range 100 {
		natstest.Must(caller.Anycast(ctx, "stock", nil))(t)
	}
	nodetest.CheckNoViolations(t, r.Server)

	// A user that may not use aliases still serves and calls under the plain name.
	link.Kill()
	narrow := r.Join("narrow")
	natstest.Check(t, replica.Drain(ctx))
	go narrow.Serve(ctx, "stock", 1, replyWith(""))
	awaitReplyFrom("narrow")
	for range 100 {
		natstest.Must(narrow.Anycast(ctx, "stock", nil))(t)
	}
	if got := len(r.Server.Violations()); got > 2 {
		t.Errorf("%d violations, want one of the replica and one of the caller:\n%s", got, r.Server.Logs())
	}
}
