//go:build linux

package peers

import (
	"context"
	"errors"
	"fmt"
	"io"
	"log"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/hashicorp/memberlist"
	"github.com/nats-io/nats.go"

	"github.com/natsfabric/natsfabric/embedded"
	"github.com/natsfabric/natsfabric/fabric"
	"github.com/natsfabric/natsfabric/internal/natstest"
)

// A membershipSystem is one of the membership implementations that are compared.
type membershipSystem struct {
	name string
	// open sets up what the members need in order to join.
	open func(b *testing.B) memberCluster
}

var membershipSystems = []membershipSystem{
	{"fabric", func(b *testing.B) memberCluster { return openFabric(b, true) }},
	{"fabric-lease", func(b *testing.B) memberCluster { return openFabric(b, false) }},
	{"memberlist-lan", func(*testing.B) memberCluster { return &memberlistCluster{kind: "lan"} }},
	{"memberlist-local", func(*testing.B) memberCluster { return &memberlistCluster{kind: "local"} }},
}

// A memberCluster is one running instance of a membershipSystem.
type memberCluster interface {
	// join joins as name. It calls onCount with the number of members that the new member sees, including
	// itself, whenever that changes, and one call at a time. The first join must return before another is
	// called.
	join(ctx context.Context, name string, saw func(members int)) (member, error)
	// startVictim starts a member process for the benchmark to kill.
	startVictim(b *testing.B, name string) *process
	// messages returns how many messages the members and servers have sent so far.
	messages() (int64, error)
}

type member interface {
	leave(ctx context.Context) error
}

// A fabricCluster is a fabric on an embedded server.
type fabricCluster struct {
	url             string
	system          *nats.Conn
	joined          atomic.Int64
	useSystemEvents bool // the first two members receive the server's disconnect events
}

func openFabric(b *testing.B, useSystemEvents bool) memberCluster {
	srv := natstest.Must(embedded.Start(natstest.Within(b, waitTimeout), embedded.Config{StoreDir: b.TempDir()}))(b)
	b.Cleanup(func() { natstest.Check(b, srv.Shutdown(natstest.Within(b, waitTimeout))) })
	system := natstest.Must(srv.Connect(nats.UserInfo("system", "")))(b)
	b.Cleanup(system.Close)
	return &fabricCluster{url: srv.ClientURL(), system: system, useSystemEvents: useSystemEvents}
}

type fabricMember struct {
	node *fabric.Node
	stop context.CancelFunc
	done chan struct{}
}

func (g *fabricCluster) join(ctx context.Context, name string, onCount func(int)) (member, error) {
	cfg := fabric.Config{Cluster: "peers", PID: fabric.PID(name), URL: g.url, Inbox: fabric.Inbox{Off: true}}
	if g.useSystemEvents && g.joined.Add(1) <= 2 {
		cfg.System = g.system
	}
	node, err := fabric.Join(ctx, cfg)
	if err != nil {
		return nil, err
	}
	m := &fabricMember{node: node, done: make(chan struct{})}
	ctx, m.stop = context.WithCancel(context.WithoutCancel(ctx))
	go func() {
		defer close(m.done)
		here := map[fabric.PID]bool{}
		for c, err := range node.Changes(ctx) {
			if err != nil {
				return
			}
			before := len(here)
			switch c.Kind {
			case fabric.Joined:
				here[c.Member.PID] = true
			case fabric.Left, fabric.Failed:
				delete(here, c.Member.PID)
			}
			if len(here) != before {
				onCount(len(here))
			}
		}
	}()
	return m, nil
}

func (m *fabricMember) leave(ctx context.Context) error {
	m.stop()
	<-m.done
	return m.node.Leave(ctx)
}

func (g *fabricCluster) startVictim(b *testing.B, name string) *process {
	return startRole(b, "member", "fabric", g.url, name)
}

// messages counts the messages that the server has received and sent.
func (g *fabricCluster) messages() (int64, error) {
	in, out, err := natstest.Traffic(g.system)
	return in + out, err
}

// A memberlistCluster is a cluster of hashicorp/memberlist. The other members join through the first one.
type memberlistCluster struct {
	kind string // "lan" or "local"
	sent atomic.Int64
	mu   sync.Mutex // guards first
	// first is the address of the first member.
	first string
}

type memberlistMember struct{ list *memberlist.Memberlist }

// A countingTransport counts the datagrams that a member sends.
type countingTransport struct {
	*memberlist.NetTransport
	sent *atomic.Int64
}

func (c countingTransport) WriteToAddress(b []byte, a memberlist.Address) (time.Time, error) {
	c.sent.Add(1)
	return c.NetTransport.WriteToAddress(b, a)
}

// A memberCounter counts the members that one member sees. memberlist calls it under a lock.
type memberCounter struct {
	members int
	onCount func(int)
}

func (o *memberCounter) NotifyJoin(*memberlist.Node)   { o.members++; o.onCount(o.members) }
func (o *memberCounter) NotifyLeave(*memberlist.Node)  { o.members--; o.onCount(o.members) }
func (o *memberCounter) NotifyUpdate(*memberlist.Node) {}

// newMemberlist starts a member with the defaults of its kind, on a port of its own.
func newMemberlist(kind, name string, sent *atomic.Int64, onCount func(int)) (*memberlist.Memberlist, error) {
	cfg := memberlist.DefaultLANConfig()
	if kind == "local" {
		cfg = memberlist.DefaultLocalConfig()
	}
	cfg.Name, cfg.BindAddr, cfg.BindPort, cfg.AdvertisePort = name, "127.0.0.1", 0, 0
	cfg.LogOutput = io.Discard
	cfg.Events = &memberCounter{onCount: onCount}
	t, err := memberlist.NewNetTransport(&memberlist.NetTransportConfig{BindAddrs: []string{cfg.BindAddr}, Logger: log.New(io.Discard, "", 0)})
	if err != nil {
		return nil, err
	}
	cfg.Transport = countingTransport{t, sent}
	return memberlist.Create(cfg)
}

func (g *memberlistCluster) join(ctx context.Context, name string, onCount func(int)) (member, error) {
	list, err := newMemberlist(g.kind, name, &g.sent, onCount)
	if err != nil {
		return nil, err
	}
	g.mu.Lock()
	first := g.first
	if first == "" {
		g.first = list.LocalNode().FullAddress().Addr
	}
	g.mu.Unlock()
	for first != "" {
		if _, err = list.Join([]string{first}); err == nil {
			break
		}
		if ctx.Err() != nil {
			return nil, errors.Join(err, list.Shutdown())
		}
	}
	return &memberlistMember{list}, nil
}

// leave tells the others, as memberlist's documentation has it, and then stops.
func (m *memberlistMember) leave(context.Context) error {
	err := m.list.Leave(10 * time.Second)
	return errors.Join(err, m.list.Shutdown())
}

func (g *memberlistCluster) startVictim(b *testing.B, name string) *process {
	return startRole(b, "member", "memberlist-"+g.kind, g.first, name)
}

func (g *memberlistCluster) messages() (int64, error) { return g.sent.Load(), nil }

// memberRole runs a member until the process is killed. The arguments are the system, the address to join
// and the member's name.
func memberRole(ctx context.Context, args []string) (string, error) {
	var g memberCluster
	switch args[0] {
	case "fabric":
		g = &fabricCluster{url: args[1]}
	case "memberlist-lan":
		g = &memberlistCluster{kind: "lan", first: args[1]}
	case "memberlist-local":
		g = &memberlistCluster{kind: "local", first: args[1]}
	default:
		return "", fmt.Errorf("no membership %q", args[0])
	}
	_, err := g.join(ctx, args[2], func(int) {})
	return "", err
}
