package security

import (
	"errors"
	"fmt"
	"io"
	"net"
	"os"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/nats-io/nats-server/v2/server"

	"github.com/natsfabric/natsfabric/balance"
	"github.com/natsfabric/natsfabric/election"
	"github.com/natsfabric/natsfabric/fabric"
	"github.com/natsfabric/natsfabric/internal/natstest"
	"github.com/natsfabric/natsfabric/internal/natstest/nodetest"
)

// unsafeNames are names that would have a special meaning in a subject or a key.
var unsafeNames = []string{
	"*", ">", "a.b", ".", ".a", "a.", "a..b", "a.*", "a.>", "*.a", " ", "a b", "a\tb", "a\r\nPUB x 0", "a\x00b", "é", "a\u200bb",
	"_", "_INBOX", "-", "$JS", "$KV", "{{name()}}", "a/b", "a\\b", "a:b", "a@b", "a,b", `a"b`, strings.Repeat("x", 65), "ａ",
}

// TestNames checks that every entry point rejects the unsafe names, and accepts an ordinary one.
func TestNames(t *testing.T) {
	s := natstest.Start(t)
	n := nodetest.Join(t, s.URL(), "a")
	ctx := natstest.Within(t, nodetest.WaitTimeout)
	absent := func(err error) error { // a name that nobody has is accepted all the same
		if errors.Is(err, fabric.ErrNoPeer) || errors.Is(err, fabric.ErrUnreachable) {
			return nil
		}
		return err
	}
	entries := map[string]func(name string) error{
		"cluster": func(name string) error { return nodetest.TryJoin(ctx, fabric.Config{Cluster: name, URL: s.URL()}) },
		"env": func(name string) error {
			return nodetest.TryJoin(ctx, fabric.Config{Cluster: "t", Env: name, URL: s.URL()})
		},
		"pid": func(name string) error {
			return nodetest.TryJoin(ctx, fabric.Config{Cluster: "t", PID: fabric.PID(name), URL: s.URL()})
		},
		"domain": func(name string) error {
			_, err := fabric.Config{Cluster: "t", PID: "x", Domain: name}.Permissions(fabric.Scope{Role: fabric.RoleMember})
			return err
		},
		"permissions": func(name string) error {
			_, err := fabric.Config{Cluster: "t", PID: fabric.PID(name)}.Permissions(fabric.Scope{Role: fabric.RoleMember})
			return err
		},
		"only group": func(name string) error {
			_, err := fabric.Config{Cluster: "t", PID: "x"}.Permissions(fabric.Scope{Role: fabric.RoleMember, Groups: []string{"a", name}})
			return err
		},
		"check":    func(name string) error { return fabric.CheckPID(fabric.PID(name)) },
		"send":     func(name string) error { return absent(n.Send(ctx, fabric.PID(name), nil)) },
		"request":  func(name string) error { _, err := n.Request(ctx, fabric.PID(name), nil); return absent(err) },
		"election": func(name string) error { _, err := election.New(n, election.Config{Name: name}); return err },
		"group": func(name string) error {
			g, err := balance.Join(ctx, n, balance.Config{Group: name, Mode: balance.Overlap})
			if err == nil {
				err = g.Leave(ctx)
			}
			return err
		},
	}
	// Where a * stands for all, or everyone, and is taken to be that.
	all := map[string]bool{"only group": true, "send": true}
	// A PID may be a host's name.
	hosts := map[string]bool{"pid": true, "permissions": true, "send": true, "request": true}
	for entry, enter := range entries {
		for _, name := range unsafeNames {
			if name == "*" && all[entry] || name == "a.b" && hosts[entry] {
				continue
			}
			err := enter(name)
			if e, ok := errors.AsType[*fabric.NameError](err); !ok || e.Name != name {
				t.Errorf("%s %q: %v, want a *NameError", entry, name, err)
			}
		}
		// A PID that has just left may swallow a request: each entry has its own.
		name := strings.ReplaceAll(entry, " ", "-") + "-1"
		if err := enter(name); err != nil {
			t.Errorf("%s %s: %v", entry, name, err)
		}
	}
	t.Logf("%d names were refused at %d entries", len(unsafeNames), len(entries))
}

// malformedInputs are what an unauthenticated client writes to the server's socket.
var malformedInputs = map[string]string{
	"http":                "GET / HTTP/1.1\r\nHost: x\r\n\r\n",
	"tls":                 "\x16\x03\x01\x02\x00\x01\x00\x01\xfc\x03\x03",
	"publish before":      "PUB fab.t.production.b.a 5\r\nhello\r\n",
	"subscribe before":    "SUB > 1\r\n",
	"a long line":         "CONNECT {" + strings.Repeat(" ", 64<<10) + "}\r\n",
	"no JSON":             "CONNECT {\"user\":\r\nPING\r\n",
	"no password":         "CONNECT {\"verbose\":false,\"user\":\"u\"}\r\nPING\r\n",
	"a wrong password":    "CONNECT {\"user\":\"u\",\"pass\":\"wrong\"}\r\nPING\r\n",
	"a huge publish":      "CONNECT {\"user\":\"u\",\"pass\":\"p\"}\r\nPUB x 999999999\r\n",
	"a negative publish":  "CONNECT {\"user\":\"u\",\"pass\":\"p\"}\r\nPUB x -1\r\n\r\n",
	"a bad header length": "CONNECT {\"user\":\"u\",\"pass\":\"p\",\"headers\":true}\r\nHPUB x 900 5\r\nhello\r\n",
	"not our protocol":    "\x00\xff\xfe" + strings.Repeat("A", 8<<10) + "\r\n",
	"a route":             "CONNECT {\"verbose\":false,\"name\":\"x\",\"cluster\":\"c\"}\r\nRS+ $G > \r\n",
}

// startWithAuthTimeout starts two members, and a server that gives clients one second to authenticate.
// maxConn is 0 for no limit.
func startWithAuthTimeout(t *testing.T, maxConn int) (s *natstest.Server, url string, a, b *fabric.Node) {
	s = natstest.Start(t, func(o *server.Options) { o.Username, o.Password, o.AuthTimeout, o.MaxConn = "u", "p", 1, maxConn })
	url = strings.Replace(s.URL(), "nats://", "nats://u:p@", 1)
	a, b = nodetest.Join(t, url, "a"), nodetest.Join(t, url, "b")
	nodetest.AwaitView(t, a, nodetest.HasMembers(2))
	return s, url, a, b
}

// TestAbusedSockets checks that malformed input closes the client's connection and has no other effect.
func TestAbusedSockets(t *testing.T) {
	s, _, a, b := startWithAuthTimeout(t, 0)
	for name, text := range malformedInputs {
		t.Run(name, func(t *testing.T) {
			conn := dial(t, s)
			conn.SetDeadline(time.Now().Add(20 * time.Second))
			fmt.Fprint(conn, text)
			_, err := io.Copy(io.Discard, conn) // the server's INFO, then its error, then the end
			if errors.Is(err, os.ErrDeadlineExceeded) {
				t.Fatal("the server keeps the connection")
			}
		})
	}
	nodetest.CheckMessaging(t, a, b)
}

func dial(t *testing.T, s *natstest.Server) net.Conn {
	t.Helper()
	conn := natstest.Must(net.Dial("tcp", strings.TrimPrefix(s.URL(), "nats://")))(t)
	t.Cleanup(func() { conn.Close() })
	return conn
}

// TestSilentSockets fills the server's connection limit with clients that send nothing. Connected members
// must be unaffected, and a new member must be able to join once the authentication timeout has passed.
func TestSilentSockets(t *testing.T) {
	natstest.Slow(t)
	s, url, a, b := startWithAuthTimeout(t, 20)
	inc := a.Incarnation()
	for range 40 {
		dial(t, s)
	}
	nodetest.Join(t, url, "c")
	nodetest.CheckMessaging(t, a, b)
	if a.Incarnation() != inc || !slices.ContainsFunc(a.View().Members, func(m fabric.Member) bool { return m.PID == "b" }) {
		t.Error("members were disturbed")
	}
}
