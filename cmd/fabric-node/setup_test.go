package main

import (
	"context"
	"net"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
	"time"

	"github.com/nats-io/nats-server/v2/server"
	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"github.com/natsfabric/natsfabric/balance"
	"github.com/natsfabric/natsfabric/cmd/fabric-node/internal/cmdtest"
	"github.com/natsfabric/natsfabric/cmd/fabric-node/internal/exit"
	"github.com/natsfabric/natsfabric/election"
	"github.com/natsfabric/natsfabric/fabric"
	"github.com/natsfabric/natsfabric/internal/natstest"
)

const patience = cmdtest.Patience

type output = cmdtest.Output

// must is for the steps of a set-up that fail only if the test or the machine is broken.
func must[T any](v T, err error) T {
	if err != nil {
		panic(err)
	}
	return v
}

// until waits until what says returns matches a pattern. It returns the match and its groups.
func until(t *testing.T, pattern string, says func() string) []string {
	t.Helper()
	re := regexp.MustCompile(pattern)
	for began, pause := time.Now(), time.Millisecond; ; pause = min(2*pause, 200*time.Millisecond) {
		text := says()
		if found := re.FindStringSubmatch(text); found != nil {
			return found
		}
		if time.Since(began) > patience {
			t.Fatalf("after %v, %q does not match:\n%s", patience, pattern, text)
		}
		time.Sleep(pause)
	}
}

// natsServer starts a plain NATS server, as this program finds one elsewhere.
func natsServer(t *testing.T, opts *server.Options) string {
	t.Helper()
	opts.Host, opts.Port, opts.NoLog, opts.NoSigs = "127.0.0.1", server.RANDOM_PORT, true, true
	opts.StoreDir = t.TempDir()
	s, err := server.NewServer(opts)
	if err != nil {
		t.Fatal(err)
	}
	s.Start()
	t.Cleanup(func() { s.Shutdown(); s.WaitForShutdown() })
	if !s.ReadyForConnections(patience) {
		t.Fatal("the server did not start")
	}
	return s.Addr().String()
}

// serverWith starts a server with a configuration, and returns its address.
func serverWith(t *testing.T, conf string) string {
	t.Helper()
	opts := &server.Options{}
	if err := opts.ProcessConfigString(conf); err != nil {
		t.Fatalf("%v\n%s", err, conf)
	}
	opts.JetStream = true
	return natsServer(t, opts)
}

// serverFor starts a server with the accounts that permissions prints for the fabric shop. Each user has the password p.
func serverFor(t *testing.T, layout string, users ...string) string {
	t.Helper()
	code, conf, errs := runCLI(t, append([]string{"permissions", "-k", "shop", "--accounts", layout}, users...)...)
	if code != exit.OK {
		t.Fatalf("exit code %d: %s", code, errs)
	}
	return serverWith(t, regexp.MustCompile(`\$FABRIC_PASSWORD_\w+`).ReplaceAllString(conf, "p"))
}

// listener accepts connections and hands them to serve, until the test ends.
func listener(t *testing.T, serve func(net.Conn)) string {
	t.Helper()
	l := must(net.Listen("tcp", "127.0.0.1:0"))
	done := make(chan struct{})
	t.Cleanup(func() { l.Close(); <-done })
	go func() {
		defer close(done)
		for {
			c, err := l.Accept()
			if err != nil {
				return
			}
			t.Cleanup(func() { c.Close() })
			go serve(c)
		}
	}()
	return l.Addr().String()
}

func runCLI(t *testing.T, args ...string) (code int, stdout, stderr string) {
	t.Helper()
	var out, errs output
	code = run(t.Context(), args, strings.NewReader(""), &out, &errs)
	return code, out.String(), errs.String()
}

// runUntil runs a command line until stdout or stderr has the text. Then it interrupts the command, which must end well.
func runUntil(t *testing.T, text string, args ...string) {
	t.Helper()
	out, stop := follow(t, args...)
	until(t, regexp.QuoteMeta(text), out.String)
	stop()
}

// follow runs a command line in the background, and returns its stdout and stderr. stop interrupts the command, which must end well.
func follow(t *testing.T, args ...string) (out *output, stop func()) {
	ctx, cancel := context.WithCancel(t.Context())
	out, code := &output{}, make(chan int, 1)
	go func() { code <- run(ctx, args, strings.NewReader(""), out, out) }()
	return out, func() {
		t.Helper()
		cancel()
		select {
		case got := <-code:
			if got != exit.OK {
				t.Errorf("%q: exit code %d: %s", args, got, out)
			}
		case <-time.After(patience):
			t.Errorf("%q does not end: %s", args, out)
		}
	}
}

// joinShop joins the fabric shop, until the test ends.
func joinShop(t *testing.T, url, pid string, tune ...func(*fabric.Config)) *fabric.Node {
	t.Helper()
	cfg := fabric.Config{Cluster: "shop", PID: fabric.PID(pid), URL: url}
	for _, f := range tune {
		f(&cfg)
	}
	node, err := fabric.Join(t.Context(), cfg)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { node.Leave(t.Context()) })
	return node
}

func withMailbox(c *fabric.Config) { c.Mailbox.On = true }

// lead returns when the node leads an election.
func lead(t *testing.T, n *fabric.Node, name string) {
	t.Helper()
	if _, err := must(election.New(n, election.Config{Name: name})).Campaign(t.Context()); err != nil {
		t.Fatal(err)
	}
}

// share returns when the node is in a group.
func share(t *testing.T, n *fabric.Node, group string) *balance.Group {
	t.Helper()
	g, err := balance.Join(t.Context(), n, balance.Config{Group: group})
	if err != nil {
		t.Fatal(err)
	}
	return g
}

func jetStreamAt(t *testing.T, url string) jetstream.JetStream {
	t.Helper()
	return must(jetstream.New(natstest.Dial(t, url)))
}

// streamNames returns the names of a server's streams.
func streamNames(t *testing.T, url string) string {
	t.Helper()
	var names []string
	for name := range jetStreamAt(t, url).StreamNames(t.Context()).Name() {
		names = append(names, name)
	}
	return strings.Join(names, " ")
}

// put writes a record into the bucket of the fabric shop.
func put(t *testing.T, js jetstream.JetStream, key, value string) {
	t.Helper()
	m := &nats.Msg{Subject: "$KV.fab_shop_production." + key, Data: []byte(value), Header: nats.Header{"Fab-Guard": {"0"}}}
	if _, err := js.PublishMsg(t.Context(), m); err != nil {
		t.Fatal(err)
	}
}

// tempFile returns the path of a new file with this text.
func tempFile(t *testing.T, name, text string) string {
	t.Helper()
	path := filepath.Join(t.TempDir(), name)
	if err := os.WriteFile(path, []byte(text), 0o600); err != nil {
		t.Fatal(err)
	}
	return path
}
