package conn

import (
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"strings"
	"sync"
	"sync/atomic"

	"github.com/nats-io/nats.go"
)

// maxGreetingSize limits how much of a greeting is buffered. A real one has less than 1 KiB, and up
// to 50 bytes for each advertised address, so this allows for over 80,000 addresses.
const maxGreetingSize = 4 << 20

var (
	errOtherCluster     = errors.New("an advertised address leads to another NATS cluster")
	errGreetingTooLarge = errors.New("the server's greeting is too large")
)

// A clusterCheck skips the advertised addresses that lead to another NATS cluster. The package
// comment has the rule.
type clusterCheck struct {
	// skipped is the reason for the latest skip. The check does not log it, because nats.go holds
	// its lock during a dial, and the program's logger may use the connection.
	skipped atomic.Pointer[error]
	// reconnecting is true from selectServer until nats.go reports the reconnect.
	reconnecting atomic.Bool

	mu sync.Mutex // guards the field below
	// clusters maps an address to the cluster name of its advertiser. An entry outlasts later lists
	// that lack it, because nats.go ignores an empty list, and keeps its own server's address.
	clusters map[string]string
}

func newClusterCheck() *clusterCheck { return &clusterCheck{clusters: map[string]string{}} }

// install makes nats.go report the addresses that it discovers while it is connected.
func (c *clusterCheck) install(o *nats.Options) {
	onDiscovered := o.DiscoveredServersCB
	o.DiscoveredServersCB = func(nc *nats.Conn) {
		// During a reconnect, the addresses come from a greeting, which is recorded already. Asking
		// nc would wait for the attempt in flight, and delay the program's handlers.
		if !c.reconnecting.Load() {
			c.recordDiscovered(nc)
		}
		if onDiscovered != nil {
			onDiscovered(nc)
		}
	}

	onReconnected := o.ReconnectedCB
	o.ReconnectedCB = func(nc *nats.Conn) {
		c.reconnecting.Store(false)
		if onReconnected != nil {
			onReconnected(nc)
		}
	}
}

// recordInfo records the addresses that a server advertises in info.
func (c *clusterCheck) recordInfo(info nats.ServerInfo) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if len(info.ConnectURLs) > 0 && len(c.clusters) >= maxTrackedAddrs {
		clear(c.clusters)
	}

	for _, address := range info.ConnectURLs {
		switch {
		case info.JetStream:
			c.clusters[address] = info.Cluster
		case c.clusters[address] != info.Cluster: // the new name may be a generated one
			delete(c.clusters, address)
		}
	}
}

// recordDiscovered attributes the discovered addresses that have no advertiser yet to nc's server.
// It leaves the others alone, because nats.go may call its handler only after a reconnect.
func (c *clusterCheck) recordDiscovered(nc *nats.Conn) {
	if hasJetStream, _ := nc.ConnectedServerJetStream(); !hasJetStream {
		return
	}
	urls := nc.DiscoveredServers()
	cluster := nc.ConnectedClusterName()
	if cluster == "" { // the connection has just broken
		return
	}

	c.mu.Lock()
	defer c.mu.Unlock()
	for _, url := range urls {
		_, address, _ := strings.Cut(url, "://")
		if _, ok := c.clusters[address]; !ok {
			c.clusters[address] = cluster
		}
	}
}

// clusterOf returns the cluster name with which the server at target must greet. ok is false unless
// target is an IP address that a JetStream server has advertised.
func (c *clusterCheck) clusterOf(target string) (cluster string, ok bool) {
	if _, err := netip.ParseAddrPort(target); err != nil {
		return "", false
	}

	c.mu.Lock()
	defer c.mu.Unlock()
	cluster, ok = c.clusters[target]
	return cluster, ok
}

// requireCluster turns a successful attempt on target into a failure if its server is in another
// cluster than its advertiser. The caller must not pass a listed target.
func (c *clusterCheck) requireCluster(target string, result attemptResult) attemptResult {
	want, ok := c.clusterOf(target)
	if !ok {
		return result
	}

	greeting, err := result.socket.peekGreeting(connectTimeout)
	if err != nil {
		result.socket.abort()
		return attemptResult{address: result.address, err: fmt.Errorf("read the greeting of %s: %w", target, err)}
	}

	info, ok := parseGreeting(greeting)
	if !ok || info.Cluster == want {
		return result // nats.go reports an invalid greeting, and sends no login after it
	}

	result.socket.abort()
	err = fmt.Errorf("%w: %s greets with the cluster name %q instead of %q", errOtherCluster, target, info.Cluster, want)
	c.skipped.Store(&err)
	return attemptResult{address: result.address, err: err}
}

// parseGreeting reads a server's first line. It accepts the same lines as nats.go.
func parseGreeting(line []byte) (info nats.ServerInfo, ok bool) {
	operation, args, _ := bytes.Cut(line, []byte(" "))
	if string(bytes.TrimSpace(operation)) != "INFO" {
		return info, false
	}

	args = bytes.TrimSpace(args)
	if len(args) == 0 {
		return info, true
	}
	err := json.Unmarshal(args, &info)
	return info, err == nil
}

// A greetingRecorder is a socket that passes its server's greeting on while nats.go reads it. It
// adds no wait, and fails no read, because the server may be a listed one.
type greetingRecorder struct {
	net.Conn
	onGreeting func(nats.ServerInfo)
	websocket  bool // an HTTP response and a frame's header come first

	line []byte // the part of the current line that has arrived
	size int    // of all lines so far
	done bool   // the greeting was complete, or too large
}

func (r *greetingRecorder) Read(p []byte) (int, error) {
	n, err := r.Conn.Read(p)
	if !r.done {
		r.record(p[:n])
	}
	return n, err
}

func (r *greetingRecorder) record(received []byte) {
	for part := range bytes.Lines(received) {
		r.line = append(r.line, part...)
		r.size += len(part)
		tooLarge := r.size >= maxGreetingSize
		if !bytes.HasSuffix(part, []byte("\n")) && !tooLarge {
			return
		}

		line := r.line
		r.line = nil
		if r.websocket {
			start := bytes.Index(line, []byte("INFO {"))
			if start < 0 && !tooLarge {
				continue
			}
			line = line[max(start, 0):]
		}

		if info, ok := parseGreeting(line); ok {
			r.onGreeting(info)
		}
		r.done = true
		return
	}
}
