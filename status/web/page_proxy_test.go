//go:build unix

package web_test

import (
	"bufio"
	"context"
	"errors"
	"net/http"
	"net/http/httptest"
	"net/http/httputil"
	"net/url"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/natsfabric/natsfabric/election"
	"github.com/natsfabric/natsfabric/fabric"
	"github.com/natsfabric/natsfabric/internal/natstest"
)

// startWebCommand builds fabric-node, starts its command web, and returns the URL of the dashboard.
func startWebCommand(t *testing.T, args ...string) *url.URL {
	t.Helper()
	program := filepath.Join(t.TempDir(), "fabric-node")
	if out, err := exec.Command("go", "build", "-ldflags=-s -w", "-o", program, "../../cmd/fabric-node").CombinedOutput(); err != nil {
		t.Fatalf("go build: %v\n%s", err, out)
	}

	cmd := exec.CommandContext(t.Context(), program, append([]string{"web", "--http", "127.0.0.1:0"}, args...)...)
	stderr := natstest.Must(cmd.StderrPipe())(t)
	natstest.Check(t, cmd.Start())
	t.Cleanup(func() { cmd.Wait() })
	for lines := bufio.NewScanner(stderr); lines.Scan(); {
		if _, address, ok := strings.Cut(lines.Text(), "the dashboard is at "); ok {
			return natstest.Must(url.Parse(address))(t)
		}
	}
	t.Fatal("the command has printed no address")
	return nil
}

// startProxy serves target under /fabric/, as a reverse proxy with the name host would.
func startProxy(t *testing.T, target *url.URL, host string) string {
	server := httptest.NewServer(http.StripPrefix("/fabric", &httputil.ReverseProxy{Rewrite: func(r *httputil.ProxyRequest) {
		r.SetURL(target)
		r.SetXForwarded()
		r.Out.Host = host
	}}))
	t.Cleanup(func() {
		server.CloseClientConnections()
		server.Close()
	})
	return server.URL + "/fabric/"
}

// An operator starts fabric-node web with a context while NATS is down, and opens it through a proxy.
func TestPageBehindAReverseProxy(t *testing.T) {
	natstest.Slow(t)
	s := natstest.Start(t)
	natsContext := filepath.Join(t.TempDir(), "shop.json")
	natstest.Check(t, os.WriteFile(natsContext, []byte(`{"url":"`+s.URL()+`"}`), 0o600))
	s.Stop()
	dashboard := startWebCommand(t, "-k", "shop", "--context", natsContext, "--http-host", "status.example.com")
	b := open(t, startProxy(t, dashboard, "status.example.com"))
	b.until("body", "waiting for NATS")

	// The page appears without a reload, and follows the fabric.
	s.Start()
	b.until("#headline", "No member has ever joined")
	node := natstest.Must(fabric.Join(t.Context(), fabric.Config{Cluster: "shop", PID: "a", Conn: s.Connect()}))(t)
	t.Cleanup(func() { node.Leave(context.WithoutCancel(t.Context())) })
	job := natstest.Must(election.New(node, election.Config{Name: "backup"}))(t)
	_, _ = job.Once(t.Context(), time.Hour, func(context.Context, *election.Term) error { return errors.New("exit code 4") })
	b.until("#jobs", "failed: exit code 4")
	b.until("#problems code", "--context "+natsContext)

	time.Sleep(2 * time.Second) // the slider has steps of a second
	b.rewind(time.Second)
	b.until("#headline", "As it was at ")
	b.until("#rows", "a")

	b.call("Page.navigate", map[string]any{"url": startProxy(t, dashboard, "other.example.com")}, nil)
	b.until("body", "not served under that host name")
}
