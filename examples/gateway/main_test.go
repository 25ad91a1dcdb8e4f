package main

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/natsfabric/natsfabric/fabric"
	"github.com/natsfabric/natsfabric/fabric/fabrictest"
)

// After each fault, every replica reaches every user again. Replica a holds ada, and b holds bob.
func TestGatewayRecovers(t *testing.T) {
	const away = 2 * fabric.DefaultLease
	for name, fault := range map[string]func(*chat){
		"no fault": func(*chat) {},
		"deploy": func(c *chat) {
			c.replicas["b"].stop()
			c.wantPost("a", "/users/bob", http.StatusNotFound)
			c.start("b")
			c.connect("b", "bob")
		},
		"crash": func(c *chat) {
			c.fabric.Crash("b")
			c.wantPost("a", "/users/bob", http.StatusNotFound)
			c.replicas["b"].stop()
			c.start("b")
			c.connect("b", "bob")
		},
		"cut off": func(c *chat) {
			c.fabric.Disconnect("b")
			c.wantOnline("a", `{"complete":false,"online":["ada"]}`)
			c.wantPost("a", "/users/bob", http.StatusServiceUnavailable)
			time.Sleep(away)
			c.fabric.Reconnect("b")
		},
		"outage": func(c *chat) {
			c.fabric.StopServer()
			c.wantPost("a", "/users/bob", http.StatusServiceUnavailable)
			c.wantPost("a", "/users/ada", http.StatusOK)
			time.Sleep(away)
			c.fabric.StartServer()
		},
	} {
		t.Run(name, func(t *testing.T) {
			fabrictest.FakeTime(t, func(t *testing.T) {
				c := newChat(t)
				fault(c)
				time.Sleep(away)
				for _, stream := range c.streams {
					received(stream) // what has arrived during the fault
				}

				for pid := range c.replicas {
					c.wantOnline(pid, `{"complete":true,"online":["ada","bob"]}`)
					c.wantDelivery(pid, "/users/ada", "ada@a")
					c.wantDelivery(pid, "/users/bob", "bob@b")
					c.wantDelivery(pid, "/users", "ada@a", "bob@b")
				}
			})
		})
	}
}

func TestUserOnTwoReplicas(t *testing.T) {
	fabrictest.FakeTime(t, func(t *testing.T) {
		c := newChat(t)
		c.start("c")
		c.connect("b", "ada")
		time.Sleep(time.Second) // until all know the new member

		c.wantOnline("c", `{"complete":true,"online":["ada","bob"]}`)
		c.wantDelivery("a", "/users/ada", "ada@a", "ada@b")
		c.wantDelivery("c", "/users/ada", "ada@a", "ada@b")
	})
}

func TestUnknownUsers(t *testing.T) {
	fabrictest.FakeTime(t, func(t *testing.T) {
		c := newChat(t)
		c.wantPost("a", "/users/eve", http.StatusNotFound)
		c.wantPost("a", "/users/*", http.StatusBadRequest)
	})
}

// A chat is the replicas of one test, and their users' streams.
type chat struct {
	t        *testing.T
	fabric   *fabrictest.Fabric
	replicas map[fabric.PID]replica
	streams  map[string]chan string // the events, by a name such as "ada@a"
}

type replica struct {
	client *http.Client
	stop   func()
}

func newChat(t *testing.T) *chat {
	c := &chat{t, fabrictest.New(t), map[fabric.PID]replica{}, map[string]chan string{}}
	c.start("a")
	c.start("b")
	c.connect("a", "ada")
	c.connect("b", "bob")
	time.Sleep(time.Second) // until both know each other
	return c
}

func (c *chat) start(pid fabric.PID) {
	ctx, cancel := context.WithCancel(c.t.Context())
	listener := &pipeListener{conns: make(chan net.Conn), closed: make(chan struct{})}
	cfg, result := c.fabric.Config(pid), make(chan error, 1)
	go func() { result <- run(ctx, cfg, listener) }()

	stop := sync.OnceFunc(func() {
		cancel()
		if err := <-result; !errors.Is(err, context.Canceled) && !errors.Is(err, fabric.ErrClosed) {
			c.t.Errorf("run of %s = %v, want the context's error, or ErrClosed after a crash", pid, err)
		}
	})
	c.t.Cleanup(stop)
	transport := &http.Transport{DialContext: listener.dial, DisableKeepAlives: true}
	c.replicas[pid] = replica{&http.Client{Transport: transport}, stop}
}

func (c *chat) request(pid fabric.PID, method, path, body string) *http.Response {
	c.t.Helper()
	req, err := http.NewRequestWithContext(c.t.Context(), method, "http://gateway"+path, strings.NewReader(body))
	if err != nil {
		c.t.Fatal(err)
	}
	res, err := c.replicas[pid].client.Do(req)
	if err != nil {
		c.t.Fatal(err)
	}
	return res
}

func (c *chat) connect(pid fabric.PID, user string) {
	c.t.Helper()
	res := c.request(pid, http.MethodGet, "/users/"+user, "")
	stream := make(chan string, 10) // more than a test sends
	c.streams[fmt.Sprint(user, "@", pid)] = stream
	go func() {
		defer res.Body.Close()
		for lines := bufio.NewScanner(res.Body); lines.Scan(); {
			if data, ok := strings.CutPrefix(lines.Text(), "data: "); ok {
				stream <- data
			}
		}
	}()
}

// received returns the events that have arrived since the last call.
func received(stream chan string) (events string) {
	for len(stream) > 0 {
		events += <-stream
	}
	return events
}

func (c *chat) wantPost(pid fabric.PID, path string, want int) {
	c.t.Helper()
	res := c.request(pid, http.MethodPost, path, "two\nlines")
	defer res.Body.Close()
	if body, _ := io.ReadAll(res.Body); res.StatusCode != want {
		c.t.Errorf("POST %s to %s = %d %s, want %d", path, pid, res.StatusCode, body, want)
	}
}

// wantDelivery posts a message, which the named streams must get once, and the others not at all.
func (c *chat) wantDelivery(pid fabric.PID, path string, streams ...string) {
	c.t.Helper()
	c.wantPost(pid, path, http.StatusOK)
	time.Sleep(100 * time.Millisecond)

	want := map[string]string{}
	for _, name := range streams {
		want[name] = `"two\nlines"`
	}
	for name, stream := range c.streams {
		if got := received(stream); got != want[name] {
			c.t.Errorf("after POST %s to %s, %s got %q, want %q", path, pid, name, got, want[name])
		}
	}
}

func (c *chat) wantOnline(pid fabric.PID, want string) {
	c.t.Helper()
	res := c.request(pid, http.MethodGet, "/users", "")
	defer res.Body.Close()
	if got, _ := io.ReadAll(res.Body); string(got) != want+"\n" {
		c.t.Errorf("GET /users from %s = %s, want %s", pid, got, want)
	}
}

// A pipeListener accepts in-memory connections, because fake time stands still while a goroutine
// waits for the network.
type pipeListener struct {
	conns  chan net.Conn
	closed chan struct{}
}

func (l *pipeListener) dial(context.Context, string, string) (net.Conn, error) {
	client, server := net.Pipe()
	select {
	case l.conns <- server:
		return client, nil
	case <-l.closed:
		return nil, net.ErrClosed
	}
}

func (l *pipeListener) Accept() (net.Conn, error) {
	select {
	case conn := <-l.conns:
		return conn, nil
	case <-l.closed:
		return nil, net.ErrClosed
	}
}

func (l *pipeListener) Close() error {
	close(l.closed)
	return nil
}

func (l *pipeListener) Addr() net.Addr { return &net.UnixAddr{Net: "pipe", Name: "pipe"} }
