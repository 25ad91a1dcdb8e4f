package main

import (
	"bufio"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/natsfabric/natsfabric/fabric"
	"github.com/natsfabric/natsfabric/fabric/fabrictest"
)

var replicaPIDs = []fabric.PID{"a", "b", "c"}

// A chat is the replicas of one test.
type chat struct {
	t      *testing.T
	fabric *fabrictest.Fabric

	mu       sync.Mutex // guards replicas
	replicas map[fabric.PID]replica
}

type replica struct {
	client           *http.Client
	breakConnections func()
	stop             func()
}

func newChat(t *testing.T) *chat {
	c := &chat{t: t, fabric: fabrictest.New(t), replicas: map[fabric.PID]replica{}}
	for _, pid := range replicaPIDs {
		c.start(pid)
	}
	time.Sleep(time.Second) // until all know each other
	return c
}

func (c *chat) start(pid fabric.PID) {
	ctx, cancel := context.WithCancel(c.t.Context())
	killed, breakConnections := context.WithCancel(c.t.Context())
	listener := &pipeListener{conns: make(chan net.Conn), closed: make(chan struct{}), killed: killed}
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

	c.mu.Lock()
	defer c.mu.Unlock()
	c.replicas[pid] = replica{client: &http.Client{Transport: transport}, breakConnections: breakConnections, stop: stop}
}

func (c *chat) replica(pid fabric.PID) replica {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.replicas[pid]
}

func (c *chat) stop(pid fabric.PID) { c.replica(pid).stop() }

func (c *chat) kill(pid fabric.PID) {
	c.replica(pid).breakConnections()
	c.fabric.Crash(pid)
	c.stop(pid)
}

func (c *chat) request(pid fabric.PID, method, path string, header http.Header, body string) (*http.Response, error) {
	req, err := http.NewRequestWithContext(c.t.Context(), method, "http://gateway"+path, strings.NewReader(body))
	if err != nil {
		return nil, err
	}
	req.Header = header
	return c.replica(pid).client.Do(req)
}

// response returns the status code and the body, or the error.
func (c *chat) response(pid fabric.PID, method, path string, header http.Header, body string) string {
	res, err := c.request(pid, method, path, header, body)
	if err != nil {
		return err.Error()
	}
	defer res.Body.Close()
	text, _ := io.ReadAll(res.Body) // a part fails the comparison
	return fmt.Sprintf("%d %s", res.StatusCode, text)
}

func (c *chat) wantResponse(pid fabric.PID, method, path string, header http.Header, prefix string) {
	c.t.Helper()
	if got := c.response(pid, method, path, header, ""); !strings.HasPrefix(got, prefix) {
		c.t.Errorf("%s %s to %s = %s, want %s", method, path, pid, got, prefix)
	}
}

// post tries the replicas in turn, beginning with b, until one has stored the message.
func (c *chat) post(path, text string) {
	header := http.Header{"Idempotency-Key": {fmt.Sprintf("%q", text)}}
	for i := 1; c.t.Context().Err() == nil; i++ {
		if strings.HasPrefix(c.response(replicaPIDs[i%len(replicaPIDs)], http.MethodPost, path, header, text), "200") {
			return
		}
		time.Sleep(100 * time.Millisecond)
	}
}

// keepPosting posts to each user and to everyone in turn. stop returns what each user should get.
func (c *chat) keepPosting(users ...string) (stop func() map[string][]string) {
	ctx, cancel := context.WithCancel(c.t.Context())
	want := map[string][]string{}
	var posting sync.WaitGroup
	posting.Go(func() {
		for round := 0; ctx.Err() == nil; round++ {
			toAll := fmt.Sprint("all ", round)
			for _, user := range users {
				text := fmt.Sprint(user, " ", round)
				c.post("/users/"+user, text)
				want[user] = append(want[user], text, toAll)
			}
			c.post("/users", toAll)
			time.Sleep(400 * time.Millisecond)
		}
	})
	return func() map[string][]string {
		cancel()
		posting.Wait()
		return want
	}
}

// A client behaves like a browser's EventSource behind a load balancer. It also hangs up by itself
// after every few messages, and each time reconnects to the next replica.
type client struct {
	user   string
	lastID string

	mu       sync.Mutex // guards messages
	messages []string
}

// connect starts a client at the replica with the index first.
func (c *chat) connect(user string, first int) *client {
	cl := &client{user: user}
	var reading sync.WaitGroup
	c.t.Cleanup(reading.Wait)
	reading.Go(func() {
		for i := first; c.t.Context().Err() == nil; i++ {
			header := http.Header{"Last-Event-Id": {cl.lastID}}
			if res, err := c.request(replicaPIDs[i%len(replicaPIDs)], http.MethodGet, "/users/"+user, header, ""); err == nil {
				cl.read(res.Body)
				res.Body.Close()
			}
			time.Sleep(700 * time.Millisecond)
		}
	})
	return cl
}

// read takes the events of one connection. An event counts only once its empty line has arrived.
func (cl *client) read(body io.Reader) {
	const messagesPerConnection = 7
	id, message := cl.lastID, ""
	for lines, count := bufio.NewScanner(body), 0; count < messagesPerConnection && lines.Scan(); {
		switch field, value, _ := strings.Cut(lines.Text(), ": "); field {
		case "id":
			id = value
		case "event":
			message = lines.Text()
		case "data":
			_ = json.Unmarshal([]byte(value), &message) // the data of a named event is no JSON
		case "":
			cl.lastID = id
			if message != "" {
				cl.record(message)
				count++
			}
			message = ""
		}
	}
}

func (cl *client) record(message string) {
	cl.mu.Lock()
	defer cl.mu.Unlock()
	cl.messages = append(cl.messages, message)
}

func (cl *client) received() []string {
	cl.mu.Lock()
	defer cl.mu.Unlock()
	return slices.Clone(cl.messages)
}

// A pipeListener accepts in-memory connections, because fake time stands still while a goroutine
// waits for the network.
type pipeListener struct {
	conns  chan net.Conn
	closed chan struct{}
	killed context.Context // its end breaks all connections
}

func (l *pipeListener) dial(context.Context, string, string) (net.Conn, error) {
	client, server := net.Pipe()
	select {
	case l.conns <- server:
		context.AfterFunc(l.killed, func() { server.Close() })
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
