//go:build unix

package main

import (
	"syscall"
	"testing"
	"time"

	"github.com/natsfabric/natsfabric/cmd/fabric-node/internal/exit"
	"github.com/natsfabric/natsfabric/internal/natstest"
)

// failsWith waits for a line with these fields, and checks the code of its error.
func (p *pipeProcess) failsWith(code int, want fields) {
	p.t.Helper()
	if got, _ := p.awaitLine(want)["error"].(map[string]any); !has(got, fields{"code": code}) {
		p.t.Errorf("%v has the error %v, want code %d", want, got, code)
	}
}

// A lock passes on only after its holder has released it, or has confirmed a stop.
func TestPipeLocks(t *testing.T) {
	t.Parallel()
	url := natstest.Start(t).URL()
	a, b := startPipe(t, url, "-i", "a", "--ttl", "1m"), startPipe(t, url, "-i", "b", "--ttl", "1m")
	for _, bad := range []string{`"lock":""`, `"lock":"x","limit":-1`, `"lock":"x","wait_ms":-1`} {
		a.send(`{"op":"acquire",%s}`, bad)
		a.failsWith(exit.Usage, fields{"type": "result"})
	}

	const acquire, release = `{"op":"acquire","id":1,"lock":"order 7"}`, `{"op":"release","id":2,"lock":"order 7"}`
	a.sendAndAwaitResult(acquire)
	first := a.awaitLine(fields{"type": "acquired", "lock": "order 7", "slot": 1})
	a.send(`{"op":"valid","id":3,"lock":"order 7"}`)
	if got := a.awaitLine(fields{"id": 3}); got["valid_ms"].(float64) <= 0 {
		t.Errorf("the holder's validity is %v", got)
	}
	for _, wait := range []int{0, 50} {
		b.send(`{"op":"acquire","lock":"order 7","wait_ms":%d}`, wait)
		b.failsWith(exit.Timeout, fields{"type": "failed", "lock": "order 7"})
	}
	b.sendAndAwaitResult(acquire)
	b.sendAndAwaitResult(release) // a release also ends a wait
	b.sendAndAwaitResult(acquire)
	b.expectNoLine(200*time.Millisecond, "acquired")
	a.sendAndAwaitResult(release)
	if second := b.awaitLine(fields{"type": "acquired"}); second["token"].(float64) <= first["token"].(float64) {
		t.Errorf("the token of %v is not higher than that of %v", second, first)
	}

	a.sendAndAwaitResult(acquire)
	natstest.Check(t, b.Process.Signal(syscall.SIGTERM))
	stop := b.awaitReplyID(fields{"type": "stop", "lock": "order 7"})
	a.expectNoLine(500*time.Millisecond, "acquired")
	b.send(`{"op":"stopped","re":%d}`, stop)
	a.awaitLine(fields{"type": "acquired"})
	b.exits(exit.OK)

	c := startPipe(t, url, "-i", "c", "--ttl", "1m")
	for slot, p := range []*pipeProcess{a, c} {
		p.send(`{"op":"acquire","lock":"uploads","limit":2}`)
		p.awaitLine(fields{"type": "acquired", "lock": "uploads", "slot": slot + 1})
	}
}

// When the lease is about to expire, a program must give up its lock. One that does not answer is killed.
func TestPipeLosesLock(t *testing.T) {
	natstest.Slow(t)
	t.Parallel()
	s := natstest.Start(t)
	deaf := pipeAt(t, s.URL(), "--ttl", "6s", "--", "sh", "-c",
		`echo '{"op":"acquire","lock":"a"}'; while read line; do case $line in *acquired*) echo ready >&2;; esac; done`).start()
	deaf.prints("(?m)^ready$")
	good := startPipe(t, s.URL(), "--ttl", "6s")
	good.send(`{"op":"acquire","lock":"b"}`)
	good.awaitLine(fields{"type": "acquired"})
	s.Stop()
	good.send(`{"op":"stopped","re":%d}`, good.awaitReplyID(fields{"type": "stop", "lock": "b"}))
	good.failsWith(exit.Lost, fields{"type": "failed", "lock": "b"})
	deaf.exits(exit.Lost)
}
