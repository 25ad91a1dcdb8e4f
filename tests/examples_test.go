//go:build unix

package tests

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/nats-io/nats.go"

	"github.com/natsfabric/natsfabric/election"
	"github.com/natsfabric/natsfabric/fabric"
	"github.com/natsfabric/natsfabric/internal/natstest"
	"github.com/natsfabric/natsfabric/internal/natstest/nodetest"
	"github.com/natsfabric/natsfabric/internal/ops/permission"
)

// examples are the programs in examples/ that run as real processes, and what a user does with each.
var examples = map[string]func(*testing.T, example){
	"carts": runCarts, "cluster": runCluster, "gateway": runGateway, "jobs": runJobs, "nightly": runNightly,
	"secure": runSecure, "sendfile": runSendFile, "service": runService, "shards": runShards, "watch": runWatch,
}

// An example is a program that is built, and its environment.
type example struct {
	t         *testing.T
	path, url string
	env       []string
}

// start starts the program. The lines of the process include its log.
func (e example) start(args ...string) *process {
	return launchBuild(e.t, "sh", e.url, slices.Concat([]string{"-c", `exec env "$@" 2>&1`, "sh"}, e.env, []string{e.path}, args)...)
}

// stop sends SIGTERM, after which the process must exit successfully.
func (p *process) stop() {
	p.t.Helper()
	p.signal(syscall.SIGTERM)
	p.succeeds()
}

func (p *process) succeeds() {
	p.t.Helper()
	if code := p.wait(); code != 0 {
		p.t.Errorf("%s: exit code %d: %q", p.name, code, p.lines)
	}
}

// printed returns all lines of processes that have ended.
func printed(all ...*process) (text string) {
	for _, p := range all {
		text += strings.Join(p.lines, "\n") + "\n"
	}
	return text
}

// TestExamples builds the examples, and runs them as their comments say.
func TestExamples(t *testing.T) {
	natstest.Slow(t)
	t.Parallel()
	for name, use := range examples {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			path := filepath.Join(t.TempDir(), name)
			run(t, "go", "build", "-ldflags=-s -w", "-o", path, "./examples/"+name)
			use(t, example{t: t, path: path, url: natstest.Start(t).URL()})
		})
	}
}

// Customers fill their carts while processes come and go, and nothing gets lost.
func runCarts(t *testing.T, e example) {
	var cart []string
	fill := func(p *process) {
		cart = append(cart, "apple")
		for c := range 40 {
			fmt.Fprintf(p.stdin, "customer%d apple\n", c)
			p.awaitOutput(fmt.Sprintf("customer%d has %v <nil>", c, cart))
		}
	}
	a := e.start("a")
	fill(a)
	b := e.start("b")
	for range 5 {
		fill(b)
		fill(a) // while carts move to b
	}
	a.stop()
	fill(b)
	c := e.start("c")
	fill(c)
	b.stop()
	fill(c)
	c.stop()
}

// Three processes do the jobs, and the first leader leaves in the middle.
func runJobs(t *testing.T, e example) {
	first := e.start()
	first.awaitOutput("hands out the jobs")
	second, third := e.start(), e.start()
	first.awaitOutput("picture 5 is resized")
	_ = first.cmd.Process.Signal(syscall.SIGTERM) // on a busy machine it may be through
	if first.wait() == 1 {
		t.Errorf("a process that was asked to stop reports a failure:\n%s", printed(first))
	}
	second.succeeds()
	third.succeeds()
	for job := 1; job <= 100; job++ {
		if said := printed(first, second, third); !strings.Contains(said, fmt.Sprintf("picture %d is resized", job)) {
			t.Fatalf("job %d was not done:\n%s", job, said)
		}
	}
}

// Three hosts begin at the same time, and one of them does the job. In another environment the job
// has already failed, which a host must not report as a success.
func runNightly(t *testing.T, e example) {
	hosts := []*process{e.start(), e.start(), e.start()}
	for _, p := range hosts {
		p.succeeds()
	}
	if said := printed(hosts...); strings.Count(said, "uploading dump-") != 1 {
		t.Errorf("the job was not done once:\n%s", said)
	}

	staging := nodetest.Join(t, e.url, "other", inShop, func(c *fabric.Config) { c.Env = "staging" })
	job := natstest.Must(election.New(staging, election.Config{Name: "nightly"}))(t)
	diskFull := errors.New("the disk is full")
	_, err := job.Once(natstest.Within(t, nodetest.WaitTimeout), 12*time.Hour, func(context.Context, *election.Term) error { return diskFull })
	if !errors.Is(err, diskFull) {
		t.Fatalf("Once = %v, want %v", err, diskFull)
	}

	e.env = []string{"FABRIC_ENV=staging"}
	late := e.start()
	if code := late.wait(); code != 1 || !strings.Contains(printed(late), diskFull.Error()) {
		t.Errorf("after a failed run, a host exits with %d, want 1 and the run's error:\n%s", code, printed(late))
	}
}

// A member with a user of its own answers behind TLS.
func runSecure(t *testing.T, e example) {
	ca, cert, key := nodetest.WriteCertificates(t)
	users := map[fabric.PID]fabric.Role{"root": fabric.RoleAdmin, "web-1": fabric.RoleMember}
	r := nodetest.NewSecuredFabric(t, fabric.Config{Cluster: "shop"}, users, permission.Shared, withCertificate(cert, key))
	root := r.Join("root", func(c *fabric.Config) { c.NATS = append(c.NATS, nats.RootCAs(ca)) })
	e.env = []string{"NATS_URL=" + strings.Replace(r.Server.URL(), "nats:", "tls:", 1), "NATS_CA=" + ca, "NATS_PASSWORD=" + r.Password}
	member := e.start("web-1")
	nodetest.AwaitView(t, root, nodetest.HasMembers(2))
	if answer, err := root.Request(natstest.Within(t, nodetest.WaitTimeout), "web-1", nil); err != nil || string(answer.Data) != "hello root, said web-1" {
		t.Errorf("web-1 answers %v, %v", answer, err)
	}
	member.stop()
}

// SIGTERM finds the service with a second of accepted work, with NATS up and with it down.
func runService(t *testing.T, e example) {
	const messages = 80
	for _, outage := range []bool{false, true} {
		server := natstest.Start(t)
		e.url = server.URL()
		service := e.start()
		caller := nodetest.Join(t, e.url, "caller", inShop)
		ctx := natstest.Within(t, nodetest.WaitTimeout)
		reply, err := caller.Anycast(ctx, "greet", nil)
		for errors.Is(err, fabric.ErrNoReceiver) && ctx.Err() == nil {
			time.Sleep(10 * time.Millisecond)
			reply, err = caller.Anycast(ctx, "greet", nil)
		}
		natstest.Check(t, err)

		for range messages {
			natstest.Check(t, caller.SendMsg(ctx, &fabric.Message{To: reply.From, Mode: fabric.Reliable, Data: []byte("Ada")}))
		}
		natstest.Check(t, caller.Flush(ctx))
		nodetest.Leave(t, caller)
		if outage {
			server.Stop()
		}

		service.stop()
		if got := strings.Count(printed(service), `greeted "Ada"`); got != messages {
			t.Errorf("outage %v: handled %d messages, want %d", outage, got, messages)
		}
	}
}

func inShop(c *fabric.Config) { c.Cluster = "shop" }

func runSendFile(t *testing.T, e example) {
	data, inbox := make([]byte, 20<<20), t.TempDir()
	fillLargeMessage(data, 1)
	store := e.start("receive", "store", inbox)
	nodetest.AwaitView(t, nodetest.Join(t, e.url, "other", inShop), nodetest.HasMembers(2))
	e.start("send", "store", nodetest.TempFile(t, "backup.tar", data)).succeeds()
	store.stop()
	if got, err := os.ReadFile(filepath.Join(inbox, "backup.tar")); err != nil || !bytes.Equal(got, data) {
		t.Errorf("%d bytes arrived, %v; want the %d that were sent", len(got), err, len(data))
	}
	if left, err := os.ReadDir(inbox); err != nil || len(left) != 1 {
		t.Errorf("the inbox has %v, %v; want one file", left, err)
	}
}

// Two workers share the shards, and one is started again in between. Every item of every shard is done once.
func runShards(t *testing.T, e example) {
	a := e.start("a")
	for shard := range 16 {
		a.awaitOutput(fmt.Sprintf("shard %d: item 0", shard))
	}
	b := e.start("b")
	b.awaitOutput("item ")
	a.stop()
	again := e.start("a") // its shards have waited for it
	again.awaitOutput("item ")
	again.stop()
	b.stop()
	said := printed(a, b, again)
	for shard := range 16 {
		for item := range strings.Count(said, fmt.Sprintf("shard %d: item ", shard)) {
			if line := fmt.Sprintf("shard %d: item %d\n", shard, item); strings.Count(said, line) != 1 {
				t.Fatalf("%q is not there once:\n%s", line, said)
			}
		}
	}
}

func runWatch(t *testing.T, e example) {
	web, prod := nodetest.Join(t, e.url, "web-1", inShop), nodetest.TempFile(t, "prod.json", fmt.Appendf(nil, `{"url":%q}`, e.url))
	e.env = []string{"FABRIC_SERVER="} // the context names the server
	watch := e.start(prod, "shop")
	watch.awaitOutput("web-1: join")
	watch.awaitOutput("these were all")
	nodetest.Leave(t, web)
	watch.awaitOutput("web-1: leave")
	watch.stop()
}
