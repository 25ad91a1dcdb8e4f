package natstest

import (
	"context"
	"fmt"
	"os/exec"
	"path/filepath"
	"testing"
	"time"
)

// Setup has further settings for a cluster of processes.
type Setup struct {
	// Versions has the version of nats-server ("2.12.7") for each member. "" and missing elements mean the
	// version that this module requires. Other versions are fetched and built, which takes a minute the
	// first time.
	Versions []string
	// Proxied routes the traffic between members through proxies. See [Cluster.Route].
	Proxied bool
	// Regions makes a supercluster: it has the number of members of each NATS cluster. Members are
	// numbered region by region. Gateways join the regions, through proxies: see
	// [Cluster.Gateways].
	Regions []int
	// GatewayDelay is how long bytes take from one region to another.
	GatewayDelay time.Duration
	// Seed is the seed of the proxies.
	Seed uint64
	// SyncAlways makes the members sync every write, as embedded servers do.
	SyncAlways bool
	// Disk is called with the directory of each member before the directory is used.
	Disk func(member int, dir string)
	// MaxStore is each member's limit for file storage, such as "8MB". The default is 1GB.
	MaxStore string
	// Config is appended to each member's configuration.
	Config string
	// Command returns the command of a member with this configuration file, to run another program
	// than nats-server. It must handle the signals that nats-server does.
	Command func(conf string) *exec.Cmd
	// Login is the USER:PASSWORD that such a program requires. The cluster's URLs include it.
	Login string
}

// StartSetup is like [StartProcesses], with further settings.
func StartSetup(t testing.TB, n int, setup Setup) *Cluster {
	t.Helper()
	commands := make([]func(conf string) *exec.Cmd, n)
	for i := range commands {
		if setup.Command != nil {
			commands[i] = setup.Command
			continue
		}
		version := ""
		if i < len(setup.Versions) {
			version = setup.Versions[i]
		}
		commands[i] = serverCommand(t, version)
	}
	return newCluster(t, n, setup, func(nd *node) host {
		return &processHost{command: commands[nd.index], conf: nd.conf, addr: nd.addr(), log: filepath.Join(nd.dir, "log")}
	})
}

// serverCommand builds nats-server, and returns the function that makes its command.
func serverCommand(t testing.TB, version string) func(conf string) *exec.Cmd {
	t.Helper()
	bin, err := serverBinary(t, version)
	if err != nil {
		t.Fatalf("natstest: build nats-server %s: %v", version, err)
	}
	return func(conf string) *exec.Cmd { return exec.Command(bin, "-c", conf) }
}

// routesOf returns the routes of a member: the direct ones, or those through proxies. They include
// the member's own, so that all members agree on how many there are.
func (c *Cluster) routesOf(nd *node) (routes []string) {
	for _, j := range c.MembersOf(nd.region) {
		addr := fmt.Sprintf("127.0.0.1:%d", c.nodes[j].route)
		if c.setup.Proxied && j != nd.index {
			p := NewProxy(c.t, addr, c.setup.Seed+uint64(10*nd.index+j))
			c.route[[2]int{nd.index, j}] = p
			addr = p.Addr()
		}
		routes = append(routes, "nats://"+addr)
	}
	return routes
}

// Route returns the proxy for the connections that the member numbered from makes to the member
// numbered to. Two members have one proxy for each direction, and use both.
func (c *Cluster) Route(from, to int) *Proxy { return c.route[[2]int{from, to}] }

// Addr returns the HOST:PORT at which member i accepts clients.
func (c *Cluster) Addr(i int) string { return c.nodes[i].addr() }

// URLAt returns the URL with which a client reaches a member at addr, such as that of a proxy.
func (c *Cluster) URLAt(addr string) string {
	if c.setup.Login == "" {
		return "nats://" + addr
	}
	return "nats://" + c.setup.Login + "@" + addr
}

// noAdvertise returns settings that keep members and clients from discovering addresses that bypass the
// proxies. The advertised address has no listener.
func noAdvertise(setup Setup) string {
	if !setup.Proxied {
		return ""
	}
	return `, advertise: "127.0.0.1:1", no_advertise: true `
}

// Upgrade stops member i, and starts it as another version on the same store.
func (c *Cluster) Upgrade(i int, version string) {
	c.t.Helper()
	h, ok := c.nodes[i].host.(*processHost)
	if !ok {
		c.t.Fatal("natstest: only a process has another version")
	}
	command := serverCommand(c.t, version)
	c.Stop(i)
	h.command = command
	c.Start(i)
}

// Pause suspends the process of member i, as SIGSTOP does. Resume continues it.
func (c *Cluster) Pause(i int)  { c.pause(i, true) }
func (c *Cluster) Resume(i int) { c.pause(i, false) }

func (c *Cluster) pause(i int, stop bool) {
	c.t.Helper()
	h, ok := c.nodes[i].host.(*processHost)
	if !ok {
		c.t.Fatal("natstest: only a process can be paused")
	}
	if err := h.pause(stop); err != nil {
		c.t.Fatalf("natstest: pause member %d: %v", i, err)
	}
}

// LameDuck puts member i into lame duck mode, and waits until it has exited.
func (c *Cluster) LameDuck(i int) {
	c.t.Helper()
	nd := c.nodes[i]
	h, ok := nd.host.(*processHost)
	if !ok {
		c.t.Fatal("natstest: only a process can be a lame duck")
	}
	if err := lameDuck(h.cmd.Process); err != nil {
		c.t.Fatalf("natstest: lame duck %d: %v", i, err)
	}
	timer := time.NewTimer(formTimeout)
	defer timer.Stop()
	select {
	case <-h.done:
	case <-timer.C:
		h.kill()
		c.t.Errorf("natstest: member %d is a lame duck for more than %v", i, formTimeout)
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	nd.up = false
}

// DeleteStream deletes a stream, as an administrator might.
func (c *Cluster) DeleteStream(name string) {
	c.t.Helper()
	c.retry("stream "+name+" is not deleted", func(ctx context.Context) error {
		return c.api(ctx, "STREAM.DELETE."+name, nil)
	})
}
