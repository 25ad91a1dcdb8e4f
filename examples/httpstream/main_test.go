package main

import (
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

	"golang.org/x/net/nettest"

	"github.com/natsfabric/natsfabric/fabric"
	"github.com/natsfabric/natsfabric/fabric/fabrictest"
)

// twoNetworks returns the networks of the members "client" and "server", on a server in this process.
func twoNetworks(t *testing.T) (client, server *network) {
	t.Helper()
	f := fabrictest.New(t)
	return newNetwork(f.Join("client")), newNetwork(f.Join("server"))
}

func connect(ctx context.Context, client *network, l net.Listener) (dialed, accepted net.Conn, err error) {
	if dialed, err = client.DialContext(ctx, "", l.Addr().String()); err != nil {
		return nil, nil, err
	}
	accepted, err = l.Accept()
	return dialed, accepted, err
}

// startServing serves h until the returned function is called, which returns the result of serve.
func startServing(t *testing.T, server *network, h http.HandlerFunc) (stop func() error) {
	ctx, cancel := context.WithCancel(t.Context())
	l, done := server.Listen(), make(chan error, 1)
	go func() { done <- serve(ctx, l, h) }()
	return func() error {
		cancel()
		return <-done
	}
}

func TestConn(t *testing.T) {
	client, server := twoNetworks(t)
	l := server.Listen()
	nettest.TestConn(t, func() (c1, c2 net.Conn, stop func(), err error) {
		c1, c2, err = connect(t.Context(), client, l)
		return c1, c2, func() { _, _ = c1.Close(), c2.Close() }, err
	})
}

// TestGetAndDrain: once the server has shut down, the client's idle connection delays neither member's Drain.
func TestGetAndDrain(t *testing.T) {
	client, server := twoNetworks(t)
	stop := startServing(t, server, greet)
	var body strings.Builder
	if err := get(t.Context(), client, "http://server/x", &body); err != nil || body.String() != "hello client, you asked for \"/x\"\n" {
		t.Errorf("get = %q, %v", &body, err)
	}
	idle, err := client.DialContext(t.Context(), "", "server")
	if err != nil {
		t.Fatal(err)
	}
	fmt.Fprint(idle, "GET / HTTP/1.1\r\nHost: server\r\n\r\n")
	if _, err := idle.Read(make([]byte, 1024)); err != nil {
		t.Fatal(err)
	}
	go func() { // as an http.Transport does with its idle connections
		_, _ = io.Copy(io.Discard, idle)
		_ = idle.Close()
	}()
	ctx, cancel := context.WithTimeout(t.Context(), 20*time.Second)
	defer cancel()
	if err := errors.Join(stop(), server.node.Drain(ctx), client.node.Drain(ctx)); err != nil {
		t.Error(err)
	}
}

func TestDialErrors(t *testing.T) {
	client, _ := twoNetworks(t)
	for address, want := range map[string]error{"server:80": errRefused, "nobody:80": fabric.ErrNoPeer} {
		if _, err := client.DialContext(t.Context(), "", address); !errors.Is(err, want) {
			t.Errorf("dial %s: %v, want %v", address, err, want)
		}
	}
}

// TestLongPolls: HTTP/1.1 needs one connection for each running request. No request is answered before all
// of them have arrived.
func TestLongPolls(t *testing.T) {
	const polls = 500
	client, server := twoNetworks(t)
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	var arrived, answered sync.WaitGroup
	arrived.Add(polls)
	startServing(t, server, func(http.ResponseWriter, *http.Request) {
		arrived.Done()
		arrived.Wait()
	})
	for range polls {
		answered.Go(func() {
			if err := get(ctx, client, "http://server/", io.Discard); err != nil {
				t.Error(err)
			}
		})
	}
	answered.Wait()
}

func TestPeerLeaves(t *testing.T) {
	client, server := twoNetworks(t)
	c, _, err := connect(t.Context(), client, server.Listen())
	if err != nil {
		t.Fatal(err)
	}
	if err := errors.Join(server.node.Leave(t.Context()), c.SetReadDeadline(time.Now().Add(20*time.Second))); err != nil {
		t.Fatal(err)
	}
	if _, err := c.Read(make([]byte, 1)); !errors.Is(err, fabric.ErrStreamAborted) {
		t.Errorf("Read: %v, want ErrStreamAborted", err)
	}
}
