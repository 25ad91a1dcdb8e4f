//go:build unix

package main

import (
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/nats-io/nats-server/v2/server"

	"github.com/natsfabric/natsfabric/cmd/fabric-node/internal/exit"
	"github.com/natsfabric/natsfabric/internal/natstest"
)

// timestampScript returns a shell command that fills stderr, and notes the time in a file again and again.
func timestampScript(file string) string {
	return `yes >&2 & while :; do perl -MTime::HiRes=time -e 'printf "%.0f\n", time * 1e9' >>"` + file + `"; sleep 0.005; done`
}

// readTimestamps returns the first and the last time in the file, as soon as there is one.
func readTimestamps(t *testing.T, file string) (first, last int64) {
	t.Helper()
	times := strings.Fields(until(t, `(?s).*\n`, func() string { text, _ := os.ReadFile(file); return string(text) })[0])
	return must(strconv.ParseInt(times[0], 10, 64)), must(strconv.ParseInt(times[len(times)-1], 10, 64))
}

// startWithBlockedStderr starts a process whose stderr nobody reads.
func startWithBlockedStderr(t *testing.T, args ...string) *proc {
	t.Helper()
	p := command(t, args...)
	p.pipe(&p.Stderr)
	t.Cleanup(p.start().stop)
	return p
}

// A leader stops its command before the next leader's command starts: on a loss and on a signal, although nobody reads its stderr.
func TestCommandsNeverOverlap(t *testing.T) {
	natstest.Slow(t)
	t.Parallel()
	for _, tt := range []struct {
		name, trap string
		stop       func(*proc, *natstest.Proxy)
	}{
		{"cut off, and only KILL ends it", `trap "" TERM; `, func(p *proc, way *natstest.Proxy) { way.Cut(); p.exits(exit.Lost) }},
		{"asked", "", func(p *proc, _ *natstest.Proxy) { p.stop() }},
	} {
		t.Run(tt.name, func(t *testing.T) {
			t.Parallel()
			addr := natsServer(t, &server.Options{JetStream: true})
			way, one, two := natstest.NewProxy(t, addr, 1), filepath.Join(t.TempDir(), "one"), filepath.Join(t.TempDir(), "two")
			job := func(addr, script string) *proc {
				return startWithBlockedStderr(t, "lead", "x", "-s", addr, "--ttl", "8s", "--grace", "2s", "--timeout", "2s", "--", "sh", "-c", script)
			}
			first := job(way.Addr(), tt.trap+timestampScript(one))
			readTimestamps(t, one)
			job(addr, timestampScript(two))
			tt.stop(first, way)
			start, _ := readTimestamps(t, two)
			if _, last := readTimestamps(t, one); start <= last {
				t.Errorf("two commands ran for %v", time.Duration(last-start))
			}
		})
	}
}

// Nobody reads a member's stderr. The member still stops its worker before another member gets the index.
func TestStalledStderrOfWorkers(t *testing.T) {
	natstest.Slow(t)
	t.Parallel()
	dir := t.TempDir()
	addr := natsServer(t, &server.Options{JetStream: true})
	way := natstest.NewProxy(t, addr, 1)
	member := func(pid, addr string) {
		startWithBlockedStderr(t, "balance", "-p", "crawl", "-i", pid, "-s", addr, "--ttl", "6s", "--timeout", "5s", "--",
			"sh", "-c", timestampScript(dir+"/$FABRIC_PID.$FABRIC_WORKER_INDEX.$FABRIC_WORKER_TOTAL"))
	}
	member("a", way.Addr())
	readTimestamps(t, filepath.Join(dir, "a.0.1"))
	member("b", addr)
	readTimestamps(t, filepath.Join(dir, "b.1.2"))
	readTimestamps(t, filepath.Join(dir, "a.0.2"))
	way.Cut()
	start, _ := readTimestamps(t, filepath.Join(dir, "b.0.1"))
	time.Sleep(500 * time.Millisecond) // for a worker that was not stopped to note more
	_, last := readTimestamps(t, filepath.Join(dir, "a.0.2"))
	way.Heal()
	if start <= last {
		t.Errorf("two workers had index 0 for %v", time.Duration(last-start))
	}
}
