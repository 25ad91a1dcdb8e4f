package natstest

import (
	"io"
	"net"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/nats-io/nats.go"

	"github.com/natsfabric/natsfabric/internal/base/errno"
)

// echo starts a server that sends back what it gets.
func echo(t *testing.T) string {
	t.Helper()
	l := Must(net.Listen("tcp", "127.0.0.1:0"))(t)
	t.Cleanup(func() { l.Close() })
	go func() {
		for {
			c, err := l.Accept()
			if err != nil {
				return
			}
			go func() { defer c.Close(); io.Copy(c, c) }()
		}
	}()
	return l.Addr().String()
}

func TestProxy(t *testing.T) {
	Medium(t)
	p := NewProxy(t, echo(t), 1)
	dial := func() net.Conn {
		c := Must(net.Dial("tcp", p.Addr()))(t)
		t.Cleanup(func() { c.Close() })
		return c
	}
	c := dial()
	// say returns how long the answer to text took; ok is false if none came in time.
	say := func(text string, limit time.Duration) (time.Duration, bool) {
		began := time.Now()
		if _, err := io.WriteString(c, text); err != nil {
			return 0, false
		}
		c.SetReadDeadline(began.Add(limit))
		buf := make([]byte, len(text))
		if _, err := io.ReadFull(c, buf); err != nil {
			return 0, false
		}
		if string(buf) != text {
			t.Fatalf("got %q, want %q", buf, text)
		}
		return time.Since(began), true
	}
	if _, ok := say("hello", 10*time.Second); !ok {
		t.Fatal("no answer through a sound proxy")
	}
	p.Delay(60 * time.Millisecond)
	if took, ok := say("late", 10*time.Second); !ok || took < 120*time.Millisecond {
		t.Errorf("answer after %v (%v), want 120 ms at least", took, ok)
	}
	p.Heal()
	p.Lose(1)
	if took, ok := say("lost", 10*time.Second); !ok || took < 2*minRetransmitDelay {
		t.Errorf("answer after %v (%v), want %v at least", took, ok, 2*minRetransmitDelay)
	}
	p.Heal()
	for name, cut := range map[string]func(){
		"Cut": p.Cut, "ToServer": func() { p.CutOneWay(ToServer) }, "ToClient": func() { p.CutOneWay(ToClient) },
	} {
		cut()
		if _, ok := say("x", 50*time.Millisecond); ok {
			t.Errorf("%s: an answer", name)
		}
		p.Heal()
		c.SetReadDeadline(time.Now().Add(10 * time.Second))
		if _, err := io.ReadFull(c, make([]byte, 1)); err != nil {
			t.Errorf("%s: what was held back did not come: %v", name, err)
		}
	}
	p.Reset()
	c.SetReadDeadline(time.Now().Add(10 * time.Second))
	_, readErr := c.Read(make([]byte, 1))
	resetInWine := UnderWine() && readErr == io.EOF // Wine reports a reset as EOF
	if !errno.Is(readErr, syscall.ECONNRESET) && !resetInWine {
		t.Errorf("after Reset: %v, want a reset", readErr)
	}
	c = dial()
	if _, ok := say("again", 10*time.Second); !ok {
		t.Error("no answer on a new connection")
	}
}

// A narrow way passes on as many bytes a second as it should, in both directions, and makes the sender wait.
func TestProxyRate(t *testing.T) {
	const size, rate = 400_000, 1_000_000
	p := NewProxy(t, echo(t), 1)
	p.Rate(rate)
	c := Must(net.Dial("tcp", p.Addr()))(t)
	defer c.Close()
	began := time.Now()
	go c.Write(make([]byte, size))
	Must(io.ReadFull(c, make([]byte, size)))(t)
	if took := time.Since(began); took < 400*time.Millisecond || took > 5*time.Second {
		t.Errorf("%d bytes at %d a second took %v", size, rate, took)
	}
}

func TestLoadBalancer(t *testing.T) {
	servers := []*Server{Start(t), Start(t)}
	var targets []string
	for _, s := range servers {
		targets = append(targets, strings.TrimPrefix(s.URL(), "nats://"))
	}
	p := NewLoadBalancer(t, targets, 1)

	open := Dial(t, p.Addr(), nats.NoReconnect())
	p.Sever()
	waitStatus(t, open, nats.CLOSED)
	if nc, err := nats.Connect(p.Addr()); err == nil {
		nc.Close()
		t.Error("connected through a severed proxy, want an error")
	}

	p.Heal()
	reached := map[string]bool{}
	for range 10 {
		reached[Dial(t, p.Addr()).ConnectedServerId()] = true
	}
	if len(reached) != len(servers) {
		t.Errorf("10 connections reached %d servers, want %d", len(reached), len(servers))
	}
}
