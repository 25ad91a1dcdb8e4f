//go:build unix

package main

import (
	"bytes"
	"context"
	"fmt"
	"io"
	"net"
	"os"
	"os/signal"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/spf13/cobra"

	"github.com/natsfabric/natsfabric/cmd/fabric-node/internal/cli"
	"github.com/natsfabric/natsfabric/election"
	"github.com/natsfabric/natsfabric/fabric"
	"github.com/natsfabric/natsfabric/internal/natstest"
	"github.com/natsfabric/natsfabric/internal/natstest/testenv"
)

// roundTrip is long enough that the few milliseconds for which a coordinator waits do not add up to another one.
const roundTrip = 100 * time.Millisecond

// A distantServer delays every byte from a server by exactly roundTrip, so that fake time counts sequential round trips. Only
// the server's greeting is not delayed, because it belongs to the TCP handshake.
type distantServer struct {
	link  *natstest.Link
	began time.Time

	mu    sync.Mutex
	trace strings.Builder // what the client has sent, and in which round trip
}

func (d *distantServer) elapsed() int { return int(time.Since(d.began) / roundTrip) }

func (d *distantServer) InProcessConn() (net.Conn, error) {
	server, err := d.link.Tap(d.record).InProcessConn()
	if err != nil {
		return nil, err
	}
	type chunk struct {
		data []byte
		due  time.Time
	}
	client, end := net.Pipe()
	chunks := make(chan chunk, 10_000) // more than a test sends
	go func() {
		io.Copy(server, end)
		server.Close()
	}()
	go func() {
		defer close(chunks)
		buf := make([]byte, 64<<10)
		for delay := time.Duration(0); ; delay = roundTrip {
			n, err := server.Read(buf)
			if err != nil {
				return
			}
			chunks <- chunk{slices.Clone(buf[:n]), time.Now().Add(delay)}
		}
	}()
	go func() {
		defer end.Close()
		for c := range chunks {
			time.Sleep(time.Until(c.due))
			end.Write(c.data) // fails once the client has closed
		}
	}()
	return client, nil
}

func (d *distantServer) record(data []byte) {
	d.mu.Lock()
	defer d.mu.Unlock()
	for line := range bytes.Lines(data) {
		switch words := strings.Fields(string(line)); {
		case len(words) == 0:
		case strings.HasSuffix(words[0], "PUB"):
			fmt.Fprintf(&d.trace, "\n%2d %s", d.elapsed()+1, words[1])
		case words[0] == "PING":
			fmt.Fprintf(&d.trace, "\n%2d PING", d.elapsed()+1)
		case strings.Contains(words[0], "by_subj") || strings.Contains(words[0], "subjects_filter"):
			fmt.Fprint(&d.trace, " ", words[0])
		}
	}
}

// check fails the test if the number of round trips so far is not want. If it is lower, lower want and the benchmarks page.
func (d *distantServer) check(t *testing.T, want int) {
	d.mu.Lock()
	defer d.mu.Unlock()
	if got := d.elapsed(); got != want {
		t.Errorf("%d sequential round trips, want %d:%s", got, want, &d.trace)
	}
}

// A tripwire is stdin and stdout of a command line. It calls its function when either is used.
type tripwire func()

func (f tripwire) Read([]byte) (int, error) {
	f()
	return 0, io.EOF
}

func (f tripwire) Write(p []byte) (int, error) {
	f()
	return len(p), nil
}

// On a real network, users feel round trips. Each case runs against a fabric that has a member, and counts them until Join returns,
// until the first output, or until a wrapper starts its command.
func TestRoundTrips(t *testing.T) {
	natstest.Medium(t)
	testenv.SetHome(t)
	signals := make(chan os.Signal, 1)
	signal.Notify(signals, syscall.SIGUSR2) // the goroutines of os/signal must not start in a bubble
	defer signal.Stop(signals)
	// No process can run in fake time. With a NUL in its argument this one is never forked, but its input is read when it would be.
	const command = " --stdin -- echo \x00"
	for _, tt := range []struct {
		name string
		line string // empty for Join
		want int
	}{
		{"Join", "", 8},
		{"lock", "lock x" + command, 9},
		{"first run of a job", "lead new --once 1m" + command, 21},
		{"later run of a job", "lead old --once 1m --label old" + command, 19},
		{"member list", "member list", 7},
		{"status", "status", 7},
	} {
		natstest.RunBubble(t, tt.name, func(t *testing.T, s *natstest.Server) {
			t.Cleanup(func() { time.Sleep(2 * roundTrip) }) // for the last delayed bytes
			join := func(server nats.InProcessConnProvider) *fabric.Node {
				node := natstest.Must(fabric.Join(t.Context(), fabric.Config{Cluster: "shop", NATS: []nats.Option{nats.InProcessServer(server)}}))(t)
				t.Cleanup(func() { node.Leave(context.WithoutCancel(t.Context())) })
				return node
			}
			job := must(election.New(join(s.Provider()), election.Config{Name: "old", Command: "old"}))
			natstest.Must(job.Once(t.Context(), time.Minute, func(context.Context, *election.Term) error { return nil }))(t)
			time.Sleep(time.Minute + time.Second)

			distant := &distantServer{link: s.Link(), began: time.Now()}
			if tt.line == "" {
				join(distant)
				distant.check(t, tt.want)
				return
			}
			root := func(a *cli.App) *cobra.Command {
				a.NATS = []nats.Option{nats.InProcessServer(distant)}
				return newRoot(a)
			}
			var reached atomic.Bool
			wire, stderr := tripwire(func() {
				if !reached.Swap(true) {
					distant.check(t, tt.want)
				}
			}), &output{}
			cli.Run(t.Context(), root, strings.Fields("-k shop "+tt.line), wire, wire, stderr)
			if !reached.Load() {
				t.Errorf("%q did not get that far: %s", tt.line, stderr)
			}
		})
	}
}
