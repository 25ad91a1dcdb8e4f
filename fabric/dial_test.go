package fabric_test

import (
	"bytes"
	"log/slog"
	"net"
	"regexp"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/nats-io/nats-server/v2/server"
	"github.com/nats-io/nats.go"

	"github.com/natsfabric/natsfabric/fabric"
	"github.com/natsfabric/natsfabric/internal/coordination/inside"
	"github.com/natsfabric/natsfabric/internal/natstest"
	"github.com/natsfabric/natsfabric/internal/natstest/checkout"
)

// An optionFixture gives NATS options to nodes, either in Config.NATS or on a Config.Conn.
type optionFixture struct {
	t        *testing.T
	server   *natstest.Server
	link     *natstest.Link
	borrowed bool
}

func (f optionFixture) config(options ...nats.Option) fabric.Config {
	ignoreErrors := nats.ErrorHandler(func(*nats.Conn, *nats.Subscription, error) {})
	options = append([]nats.Option{nats.InProcessServer(f.link), ignoreErrors}, options...)
	if !f.borrowed {
		return fabric.Config{Cluster: "c", NATS: options}
	}
	nc := natstest.Must(nats.Connect("", options...))(f.t)
	f.t.Cleanup(nc.Close)
	return fabric.Config{Cluster: "c", Conn: nc}
}

func (f optionFixture) join(cfg fabric.Config) *fabric.Node {
	f.t.Helper()
	node := natstest.Must(fabric.Join(natstest.Within(f.t, time.Minute), cfg))(f.t)
	f.t.Cleanup(func() { node.Leave(natstest.Within(f.t, time.Second)) })
	return node
}

// connection joins a node, and returns its connection.
func (f optionFixture) connection(options ...nats.Option) *nats.Conn {
	return inside.Host(f.join(f.config(options...))).Control
}

func (f optionFixture) expect(what string, got, want any) {
	f.t.Helper()
	if got != want {
		f.t.Errorf("%s: got %v, want %v", what, got, want)
	}
}

func (f optionFixture) endsWithin(node *fabric.Node, d time.Duration) bool {
	time.Sleep(d)
	return node.Context().Err() != nil
}

// optionRows has a check for each row of the reference's table, named after its first option.
var optionRows = []struct {
	name  string
	check func(optionFixture)
}{
	{"MaxReconnects", func(f optionFixture) {
		node := f.join(f.config(nats.MaxReconnects(5)))
		f.server.Stop()
		f.expect("ended within 9.9 s", f.endsWithin(node, 9900*time.Millisecond), false)
		f.expect("ended 4 s later", f.endsWithin(node, 4*time.Second), true)
	}},
	{"NoReconnect", func(f optionFixture) {
		node := f.join(f.config(nats.NoReconnect()))
		f.link.Kill()
		f.expect("ended", f.endsWithin(node, time.Second), true)
	}},
	{"ReconnectWait", func(f optionFixture) {
		nc := f.connection(nats.ReconnectWait(time.Second))
		f.link.Kill()
		time.Sleep(900 * time.Millisecond)
		f.expect("connected before the wait is over", nc.IsConnected(), false)
		time.Sleep(300 * time.Millisecond)
		f.expect("connected after the wait", nc.IsConnected(), true)
	}},
	{"Timeout", func(f optionFixture) {
		f.link.DelayHandshake(2 * time.Second) // too slow for the default
		nc := f.connection(nats.Timeout(10 * time.Second))
		f.expect("timeout of reconnects", nc.Opts.Timeout, 10*time.Second)
	}},
	{"ReconnectBufSize", func(f optionFixture) {
		byDefault := f.connection()
		withOption := f.connection(nats.ReconnectBufSize(1 << 20))
		f.server.Stop()
		time.Sleep(time.Second)
		f.expect("buffers by default", byDefault.Publish("late", nil) == nil, f.borrowed)
		f.expect("buffers with the option", withOption.Publish("late", nil) == nil, true)
	}},
	{"RetryOnFailedConnect", func(f optionFixture) {
		member := f.join(f.config())
		natstest.Check(f.t, fabric.CreateMailboxes(f.t.Context(), f.config(), member.PID()))
		f.server.Stop()
		cfg := f.config(nats.RetryOnFailedConnect(true))
		cfg.Passive = true
		time.AfterFunc(time.Second, f.server.Start)
		node := f.join(cfg)
		f.expect("in effect", inside.Host(node).Control.Opts.RetryOnFailedConnect, f.borrowed)

		// A borrowed connection did not know the server's max_payload when Join began.
		time.Sleep(10 * time.Second)
		for _, mode := range []fabric.Mode{fabric.Fast, fabric.Durable} {
			m := &fabric.Message{To: member.PID(), Mode: mode, Data: []byte("hello")}
			natstest.Check(f.t, node.SendMsg(natstest.Within(f.t, time.Minute), m))
		}
	}},
	{"IgnoreAuthErrorAbort", func(f optionFixture) {
		node := f.join(f.config())
		f.server.Tune(func(o *server.Options) { o.Authorization = "token" })
		f.server.Restart()
		f.expect("ended", f.endsWithin(node, 10*time.Second), f.borrowed)
	}},
	{"PingInterval", func(f optionFixture) {
		nc := f.connection(nats.PingInterval(4*time.Second), nats.MaxPingsOutstanding(10))
		f.link.Cut()
		time.Sleep(10 * time.Second)
		f.expect("connected after 2.5 intervals", nc.IsConnected(), true)
		time.Sleep(1500 * time.Millisecond)
		f.expect("connected after 2.75 intervals", nc.IsConnected(), f.borrowed)
		f.link.Heal()
	}},
	{"CustomInboxPrefix", func(f optionFixture) {
		node := f.join(f.config())
		permitted := fabric.InboxPrefix(node.Cluster(), node.Env(), node.PID())
		f.expect("permitted by default", inside.Host(node).Control.Opts.InboxPrefix == permitted, !f.borrowed)
		f.expect("own prefix", f.connection(nats.CustomInboxPrefix("own")).Opts.InboxPrefix, "own")
	}},
	{"NoEcho", func(f optionFixture) {
		node := f.join(f.config(nats.NoEcho()))
		ctx := natstest.Within(f.t, 10*time.Second)
		err := node.SendMsg(ctx, &fabric.Message{To: node.PID(), Mode: fabric.Reliable})
		if err == nil {
			_, err = node.Receive(ctx)
		}
		f.expect("receives its own message", err == nil, !f.borrowed)
	}},
	{"Options.Pedantic", func(f optionFixture) {
		cfg := f.config(func(o *nats.Options) error {
			o.Pedantic = true
			return nil
		})
		f.join(cfg)
		cfg.PID = "with-mailbox"
		cfg.Mailbox.On = true
		node, err := fabric.Join(natstest.Within(f.t, 10*time.Second), cfg)
		if err == nil {
			node.Leave(f.t.Context())
		}
		f.expect("joins with a mailbox", err == nil, false)
	}},
	{"ConnectHandler", func(f optionFixture) {
		var calls atomic.Int32
		count := func(*nats.Conn) { calls.Add(1) }
		cfg := f.config(nats.ConnectHandler(count), nats.ClosedHandler(count))
		node := f.join(cfg)
		natstest.Check(f.t, fabric.CreateMailboxes(f.t.Context(), cfg, "b"))
		time.Sleep(time.Second)
		f.expect("calls for Join and CreateMailboxes", calls.Swap(0), int32(1))

		if !f.borrowed {
			natstest.Must(node.JetStream(f.t.Context()))(f.t).Conn().Close()
			time.Sleep(time.Second)
			f.expect("calls for Node.JetStream", calls.Load(), int32(2))
		}
	}},
}

func TestNATSOptions(t *testing.T) {
	natstest.Medium(t)
	var checked []string
	for _, row := range optionRows {
		checked = append(checked, row.name)
		for _, field := range []string{"NATS", "Conn"} {
			natstest.RunBubble(t, row.name+" in "+field, func(t *testing.T, s *natstest.Server) {
				row.check(optionFixture{t: t, server: s, link: s.Link(), borrowed: field == "Conn"})
			})
		}
	}

	var documented []string
	page := checkout.Read(t, "docs/reference/connections.md")
	for _, match := range regexp.MustCompile("(?m)^\\| `nats\\.([\\w.]+)`").FindAllStringSubmatch(page, -1) {
		documented = append(documented, match[1])
	}
	if !slices.Equal(documented, checked) {
		t.Errorf("the reference has the rows %v, want %v", documented, checked)
	}
}

func TestJoinWarnsOfLongPingInterval(t *testing.T) {
	natstest.Medium(t)
	long := nats.PingInterval(20 * time.Second)
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		for _, c := range []struct {
			name                       string
			option                     nats.Option
			passive, borrowed, control bool
			want                       int32
		}{
			{name: "default"},
			{name: "a quarter of the lease", option: nats.PingInterval(fabric.DefaultLease / 4)},
			{name: "long", option: long, want: 1},
			{name: "off", option: nats.PingInterval(-1), want: 1},
			{name: "two connections", option: long, control: true, want: 1},
			{name: "passive", option: long, passive: true},
			{name: "borrowed", option: long, borrowed: true},
		} {
			f := optionFixture{t: t, link: s.Link(), borrowed: c.borrowed}
			cfg := f.config(c.option)
			cfg.Passive = c.passive
			if c.control {
				cfg.Control = cfg.NATS
			}
			var warnings atomic.Int32
			cfg.Logger = natstest.OnLog(func(r slog.Record) {
				if strings.Contains(r.Message, "PingInterval") {
					warnings.Add(1)
				}
			})

			f.join(cfg)
			f.expect(c.name+": warnings", warnings.Load(), c.want)
		}
	})
}

// A loadingServer forwards to a server, which it reports as not ready while loading is set.
type loadingServer struct {
	provider nats.InProcessConnProvider
	loading  atomic.Bool
}

func (s *loadingServer) InProcessConn() (net.Conn, error)       { return s.provider.InProcessConn() }
func (s *loadingServer) ReadyForConnections(time.Duration) bool { return !s.loading.Load() }

// To a node, a deleted stream looks like one that is not loaded yet.
func TestBorrowedConnectionCreatesNothingDuringLoad(t *testing.T) {
	natstest.Medium(t)
	for _, stream := range []string{"KV_fab_c_production", "fab_c_production_mail"} {
		natstest.RunBubble(t, stream, func(t *testing.T, s *natstest.Server) {
			f := optionFixture{t: t, link: s.Link(), borrowed: true}
			var created atomic.Bool
			srv := &loadingServer{provider: f.link.Tap(func(sent []byte) {
				if bytes.Contains(sent, []byte("STREAM.CREATE."+stream+" ")) {
					created.Store(true)
				}
			})}
			cfg := f.config(nats.InProcessServer(srv))
			cfg.PID = "a"
			cfg.Mailbox.On = true
			node := f.join(cfg)
			time.Sleep(time.Second)
			createsStream := func() bool {
				node.SendMsg(natstest.Within(t, 10*time.Second), &fabric.Message{To: "b", Mode: fabric.Durable})
				time.Sleep(15 * time.Second)
				return created.Load()
			}

			created.Store(false)
			srv.loading.Store(true)
			f.link.Kill()
			natstest.DeleteStream(t, natstest.JetStream(t, s.Connect()), stream)
			f.expect("creates the stream during the load", createsStream(), false)
			srv.loading.Store(false)
			f.expect("creates the stream after the load", createsStream(), true)
		})
	}
}
