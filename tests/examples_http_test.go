//go:build unix

package tests

import (
	"bufio"
	"fmt"
	"io"
	"net/http"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/natsfabric/natsfabric/internal/natstest"
	"github.com/natsfabric/natsfabric/internal/natstest/nodetest"
)

func freeAddr() string { return fmt.Sprint("127.0.0.1:", must(natstest.FreePort())) }

// awaitResponse repeats a request until the status code and the body, after a space, begin with want.
func awaitResponse(t *testing.T, method, url, body, want string) {
	t.Helper()
	request := func() string {
		req := must(http.NewRequestWithContext(natstest.Within(t, nodetest.WaitTimeout), method, "http://"+url, strings.NewReader(body)))
		res, err := http.DefaultClient.Do(req)
		if err != nil {
			return err.Error()
		}
		defer res.Body.Close()
		text, _ := io.ReadAll(res.Body) // a part fails the comparison
		return fmt.Sprintf("%d %s", res.StatusCode, text)
	}

	deadline := time.Now().Add(nodetest.WaitTimeout)
	for got := request(); !strings.HasPrefix(got, want); got = request() {
		if time.Now().After(deadline) {
			t.Fatalf("%s %s = %s, want %s", method, url, got, want)
		}
		time.Sleep(probeInterval)
	}
}

// A gatewayReplica is a process of examples/gateway, with the event stream of its one user.
type gatewayReplica struct {
	*process
	user, addr string
	events     *bufio.Scanner
}

func (r *gatewayReplica) start(e example) {
	r.process = e.start("gw-"+r.user, r.addr)
	awaitResponse(e.t, http.MethodGet, r.addr+"/users", "", "200")

	ctx := natstest.Within(e.t, 5*nodetest.WaitTimeout)
	req := must(http.NewRequestWithContext(ctx, http.MethodGet, "http://"+r.addr+"/users/"+r.user, nil))
	res := natstest.Must(http.DefaultClient.Do(req))(e.t)
	e.t.Cleanup(func() { res.Body.Close() })
	r.events = bufio.NewScanner(res.Body)
}

func (r *gatewayReplica) awaitEvent(text string) {
	r.t.Helper()
	for r.events.Scan() {
		if r.events.Text() == fmt.Sprintf("data: %q", text) {
			return
		}
	}
	r.t.Fatalf("the stream of %s has ended before %q: %v", r.user, text, r.events.Err())
}

// After each fault, both replicas reach both users again.
func runGatewayOnOneServer(t *testing.T, e example) {
	addr, store := freeAddr(), t.TempDir()
	server, url := serve(t, fabricNode(t), addr, store)
	e.url = url
	a, b := &gatewayReplica{user: "ada", addr: freeAddr()}, &gatewayReplica{user: "bob", addr: freeAddr()}
	wantRecovery := func(fault string) {
		t.Helper()
		for from, to := range map[*gatewayReplica]*gatewayReplica{a: b, b: a} {
			awaitResponse(t, http.MethodGet, from.addr+"/users", "", `200 {"complete":true,"online":["ada","bob"]}`)
			awaitResponse(t, http.MethodPost, from.addr+"/users/"+to.user, fault, "200")
			to.awaitEvent(fault)
			awaitResponse(t, http.MethodPost, from.addr+"/users", "all", "200")
			from.awaitEvent("all")
			to.awaitEvent("all")
		}
	}
	a.start(e)
	b.start(e)
	wantRecovery("start")

	for _, r := range []*gatewayReplica{a, b} {
		r.stop()
		r.start(e)
	}
	wantRecovery("deploy")

	b.kill()
	awaitResponse(t, http.MethodGet, a.addr+"/users", "", `200 {"complete":true,"online":["ada"]}`)
	b.start(e)
	wantRecovery("crash")

	b.signal(syscall.SIGSTOP)
	awaitResponse(t, http.MethodGet, a.addr+"/users", "", `200 {"complete":true,"online":["ada"]}`) // its lease has expired
	b.signal(syscall.SIGCONT)
	wantRecovery("pause")

	server.kill()
	for _, r := range []*gatewayReplica{a, b} {
		r.awaitOutput("lease not renewed in time")
	}
	serve(t, fabricNode(t), addr, store)
	wantRecovery("outage")

	a.stop()
	b.stop()
}

func runCluster(t *testing.T, e example) {
	runClusterOnLaptop(t, e)
	runClusterOnThreeHosts(t, e)
}

// One process keeps its notes through a restart, and the command finds its server.
func runClusterOnLaptop(t *testing.T, e example) {
	addr, web, home := freeAddr(), freeAddr(), t.TempDir()
	e.env = []string{"HOME=" + home, "XDG_CACHE_HOME=" + home}
	args := []string{"-store", t.TempDir(), "-addr", addr, "-http", web}
	first := e.start(args...)
	awaitResponse(t, http.MethodPut, web+"/notes/todo?for=1h", "milk", "200")
	first.stop()

	second := e.start(args...)
	awaitResponse(t, http.MethodGet, web+"/notes/todo", "", `200 {"text":"milk"`)
	command := example{t: t, path: fabricNode(t), url: addr, env: e.env}
	command.start("job", "show", "-k", "shop", "cleanup").succeeds()
	second.stop()
	if got := strings.Count(printed(first, second), "applied migration"); got != 1 {
		t.Errorf("%d migrations were applied, want 1:\n%s", got, printed(first, second))
	}
}

// One host fails. The others keep the notes, and clean up.
func runClusterOnThreeHosts(t *testing.T, e example) {
	c := newServerCluster(t)
	var replicas []*process
	for _, h := range c.hosts {
		p := e.start("-credentials", c.secret("server.json"), "-routes", c.routes(), "-store", h.store,
			"-addr", h.addr, "-listen", h.route, "-http", h.http)
		replicas = append(replicas, p)
		h.process = p.childProcess
		c.awaitProbe(h, "/livez")
	}
	c.awaitReady()
	awaitResponse(t, http.MethodPut, c.hosts[0].http+"/notes/todo?for=1h", "milk", "200")
	replicas[0].kill()

	notes := c.hosts[1].http + "/notes/"
	awaitResponse(t, http.MethodGet, notes+"todo", "", `200 {"text":"milk"`)
	awaitResponse(t, http.MethodPut, notes+"expired?for=0s", "", "200")
	command := example{t: t, path: fabricNode(t)}
	natstest.Eventually(t, "a cleanup", func() bool { // a run can fail while the servers elect leaders
		return command.start("job", "run", "-k", "shop", "cleanup", "--context", c.secret("client.json")).wait() == 0
	})
	awaitResponse(t, http.MethodGet, notes+"expired", "", "404")

	replicas[1].signal(syscall.SIGTERM)
	replicas[2].stop()
	replicas[1].succeeds()
	if got := strings.Count(printed(replicas...), "applied migration"); got != 1 {
		t.Errorf("%d migrations were applied, want 1:\n%s", got, printed(replicas...))
	}
}
