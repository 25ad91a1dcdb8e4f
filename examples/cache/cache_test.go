package main

import (
	"errors"
	"fmt"
	"net"
	"sync"
	"testing"
	"time"

	"github.com/nats-io/nats.go"

	"github.com/natsfabric/natsfabric/fabric"
	"github.com/natsfabric/natsfabric/fabric/fabrictest"
)

// A proxy carries the connection of one process, and can be restarted like a sidecar.
type proxy struct {
	server nats.InProcessConnProvider

	mu        sync.Mutex // guards the fields below
	conns     []net.Conn
	downUntil time.Time
}

func (p *proxy) InProcessConn() (net.Conn, error) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if time.Now().Before(p.downUntil) {
		return nil, errors.New("connection refused")
	}
	conn, err := p.server.InProcessConn()
	if err == nil {
		p.conns = append(p.conns, conn)
	}
	return conn, err
}

// restart resets the connections, and refuses new ones for the time of the outage.
func (p *proxy) restart(outage time.Duration) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.downUntil = time.Now().Add(outage)
	for _, conn := range p.conns {
		conn.Close()
	}
	p.conns = nil
}

// A fleet is the running caches, and what each must end up with.
type fleet struct {
	t       *testing.T
	fabric  *fabrictest.Fabric
	caches  map[fabric.PID]*cache
	proxies map[fabric.PID]*proxy
	want    map[string]string
}

func (f *fleet) must(err error) {
	f.t.Helper()
	if err != nil {
		f.t.Fatal(err)
	}
}

func (f *fleet) start(pid fabric.PID) {
	cfg := f.fabric.Config(pid)
	var options nats.Options
	for _, set := range cfg.NATS {
		f.must(set(&options))
	}
	f.proxies[pid] = &proxy{server: options.InProcessServer}
	cfg.NATS = append(cfg.NATS, nats.InProcessServer(f.proxies[pid]))

	c, err := open(f.t.Context(), cfg)
	f.must(err)
	f.caches[pid] = c
	f.t.Cleanup(func() { c.close(f.t.Context()) })
}

func (f *fleet) stop(pid fabric.PID) {
	f.must(f.caches[pid].close(f.t.Context()))
	delete(f.caches, pid)
}

// write sets a new key, so that no later write hides its loss.
func (f *fleet) write(pid fabric.PID) {
	key := fmt.Sprint("key-", len(f.want))
	f.want[key] = "from " + string(pid)
	f.must(f.caches[pid].set(f.t.Context(), key, f.want[key]))
}

// disconnect starts an outage of pid, and returns when a write of other has removed it from the view.
func (f *fleet) disconnect(pid, other fabric.PID, outage time.Duration) {
	f.proxies[pid].restart(outage)
	time.Sleep(10 * time.Millisecond)
	f.write(other)
	time.Sleep(500 * time.Millisecond)
	if got, want := len(f.caches[other].node.View().Members), len(f.caches)-1; got != want {
		f.t.Fatalf("%s sees %d members during the outage of %s, want %d", other, got, pid, want)
	}
}

func (f *fleet) checkAfter(step string) {
	f.t.Helper()
	time.Sleep(2 * fabric.DefaultLease)
	for pid, c := range f.caches {
		for key, want := range f.want {
			if got := c.get(key); got != want {
				f.t.Fatalf("after %s, %s has %s = %q, want %q", step, pid, key, got, want)
			}
		}
	}
}

func TestCopiesBecomeEqual(t *testing.T) {
	fabrictest.FakeTime(t, func(t *testing.T) {
		f := &fleet{t: t, fabric: fabrictest.New(t), caches: map[fabric.PID]*cache{}, proxies: map[fabric.PID]*proxy{}, want: map[string]string{}}
		f.start("a")
		f.write("a")
		f.start("b")
		f.checkAfter("a join")

		// A successor of b that a's view lacks gets no copy, because it would miss a's next write.
		b := f.caches["b"].node
		_, err := b.Request(t.Context(), "a", fmt.Append(nil, b.Incarnation()+1))
		if _, refused := errors.AsType[*fabric.RemoteError](err); !refused {
			t.Errorf("a request of an unknown incarnation: got %v, want a refusal", err)
		}

		// Neither b nor c has the other in its view, and a gets b's writes only after c has copied.
		f.disconnect("b", "a", 2*time.Second)
		f.write("b")
		f.start("c")
		f.write("b")
		f.write("c")
		f.write("a")
		f.must(f.caches["a"].set(t.Context(), "color", "blue"))
		f.must(f.caches["b"].set(t.Context(), "color", "red"))
		f.want["color"] = "red"
		f.checkAfter("a join while a writer reconnects")

		f.disconnect("c", "a", 3*fabric.DefaultLease)
		time.Sleep(2 * fabric.DefaultLease)
		f.write("a")
		time.Sleep(fabric.DefaultLease)
		f.checkAfter("an outage beyond the lease")

		f.want["color"] = "green"
		f.must(f.caches["c"].set(t.Context(), "color", "green"))
		writeEverywhere := func() {
			for pid := range f.caches {
				f.write(pid)
			}
		}
		// The first deploy keeps the PIDs, and the second changes them.
		for _, suffix := range []fabric.PID{"", "2"} {
			for _, pid := range []fabric.PID{"a", "b", "c"} {
				f.stop(pid)
				writeEverywhere()
				f.start(pid + suffix)
				writeEverywhere()
			}
			f.checkAfter("a deploy")
		}
	})
}
