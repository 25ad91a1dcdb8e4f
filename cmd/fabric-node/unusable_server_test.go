package main

import (
	"bufio"
	"context"
	"crypto/tls"
	"fmt"
	"io"
	"log/slog"
	"net"
	"strings"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/nats-io/nats-server/v2/server"
	"github.com/nats-io/nats.go"

	"github.com/natsfabric/natsfabric/cmd/fabric-node/internal/cli"
	"github.com/natsfabric/natsfabric/cmd/fabric-node/internal/exit"
	"github.com/natsfabric/natsfabric/fabric"
	"github.com/natsfabric/natsfabric/internal/nats/conn"
	"github.com/natsfabric/natsfabric/internal/natstest"
)

// Something else than NATS may be on the port, or a NATS server that cannot be used. The exit code is then 3, the
// command ends soon, and its text has no password.
func TestUnusableServers(t *testing.T) {
	natstest.Slow(t)
	t.Parallel()
	for _, tt := range []struct {
		name  string
		start func(t *testing.T) string
		user  string
		want  string
	}{
		{"no JetStream", func(t *testing.T) string { return natsServer(t, &server.Options{}) }, "", "nats-server -js"},
		{"account without JetStream", func(t *testing.T) string {
			return serverWith(t, "accounts { A { users [{user: u, password: hunter2}] } }")
		}, "u:hunter2@", "this user's account"},
		{"TLS first", func(t *testing.T) string {
			return natsServer(t, &server.Options{TLSConfig: &tls.Config{}, TLSHandshakeFirst: true, TLSTimeout: 0.1})
		}, "", "tls_first"},
		{"wrong password", func(t *testing.T) string {
			return natsServer(t, &server.Options{JetStream: true, Username: "u", Password: "right"})
		}, "u:hunter2@", "uthorization"},
		{"http", func(t *testing.T) string {
			return listener(t, func(c net.Conn) { io.WriteString(c, "HTTP/1.1 400 Bad Request\r\n\r\n"); c.Close() })
		}, "u:hunter2@", "cannot connect"},
		{"silent", func(t *testing.T) string { return listener(t, func(net.Conn) {}) }, "u:hunter2@", "accepts connections but does not answer"},
	} {
		t.Run(tt.name, func(t *testing.T) {
			t.Parallel()
			addr := tt.start(t)
			for _, command := range []string{"run", "members"} {
				begin := time.Now()
				expect(t, exit.Connect, command, "--timeout", "1s", "-o", "json", "-s", "nats://"+tt.user+addr).stdout(`"code":3`).stderr(tt.want).nowhere("hunter2")
				if took := time.Since(begin); took > 30*time.Second {
					t.Errorf("%s took %v with a --timeout of 1s", command, took)
				}
			}
		})
	}
}

// oldServer returns the address of something that greets as nats-server 2.9.10 does, and answers only pings.
func oldServer(t *testing.T, jetStream bool) string {
	return listener(t, func(c net.Conn) {
		fmt.Fprintf(c, `INFO {"server_id":"x","version":"2.9.10","proto":1,"headers":true,"max_payload":1048576,"jetstream":%t}`+"\r\n", jetStream)
		for lines := bufio.NewScanner(c); lines.Scan(); {
			if lines.Text() == "PING" {
				io.WriteString(c, "PONG\r\n")
			}
		}
	})
}

// Advice must not lead to the next refusal, as starting an old server with JetStream would.
func TestOldServerIsRefusedOnce(t *testing.T) {
	t.Parallel()
	for _, jetStream := range []bool{false, true} {
		addr := oldServer(t, jetStream)
		for _, line := range []string{"run --ttl 1s", "member list", "status", "fabric repair"} {
			o := expect(t, exit.Connect, append(strings.Fields(line), "--timeout", "1s", "-s", addr)...).stderr("2.9.10", conn.SafeServers)
			for _, wrong := range []string{"WARN", " -js", "2.11"} {
				o.nowhere(wrong)
			}
		}
	}
}

// Servers without a majority accept clients, but do not reply. A member that waits for them says so.
func TestSlowJoinIsReported(t *testing.T) {
	natstest.Slow(t)
	t.Parallel()
	at := "nats://" + natsServer(t, &server.Options{})
	natstest.Subscribe(t, natstest.Dial(t, at), "$JS.API.>", func(*nats.Msg) {})
	expect(t, exit.Timeout, "run", "--timeout", "500ms", "--ttl", "1s", "-s", at).stderr("connected, but not in fabric/production yet: trying for 3.5s in all")
}

// A connCounter counts the connections to a server in this process.
type connCounter struct {
	nats.InProcessConnProvider
	n atomic.Int32
}

func (c *connCounter) InProcessConn() (net.Conn, error) {
	c.n.Add(1)
	return c.InProcessConnProvider.InProcessConn()
}

// Join makes one connection, and the node can make another one later.
func TestJoinConnectsOnce(t *testing.T) {
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		a := &cli.App{Log: slog.New(slog.DiscardHandler), Opts: cli.Options{Cluster: "c", TTL: fabric.DefaultLease, Timeout: time.Minute, Quiet: true}}
		server := &connCounter{InProcessConnProvider: s.Provider()}
		node := natstest.Must(a.Join(t.Context(), a.Config(cli.Endpoint{NATS: []nats.Option{nats.InProcessServer(server)}}, false)))(t)
		defer node.Leave(context.WithoutCancel(t.Context()))
		if n := server.n.Load(); n != 1 {
			t.Errorf("Join made %d connections", n)
		}
		js := natstest.Must(node.JetStream(t.Context()))(t)
		js.Conn().Close()
	})
}

// A server at its connection limit closes the connection at once. The client then either reads the server's reason, or its
// own write fails first. That EPIPE does not mean that stdout was closed, so it is printed.
func TestServerAtItsConnectionLimit(t *testing.T) {
	t.Parallel()
	at := "nats://" + natsServer(t, &server.Options{MaxConn: 1})
	natstest.Dial(t, at)
	expect(t, exit.Connect, "status", "-s", at).stderr("connection limit").nowhere("start a server")

	for _, errno := range []error{syscall.EPIPE, syscall.ECONNRESET} {
		var stderr strings.Builder
		a := &cli.App{AsyncStderr: &stderr, Opts: cli.Options{Server: at}}
		a.Report(fmt.Errorf("%w: %w", fabric.ErrConnect, &net.OpError{Op: "write", Net: "tcp", Err: errno}), nil)
		contains(t, "the report of "+errno.Error(), stderr.String(), "cannot connect", "connection limit")
	}
}
