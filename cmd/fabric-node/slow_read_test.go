//go:build unix

package main

import (
	"bytes"
	"context"
	"os"
	"os/signal"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"
	"github.com/spf13/cobra"

	"github.com/natsfabric/natsfabric/cmd/fabric-node/internal/cli"
	"github.com/natsfabric/natsfabric/consume"
	"github.com/natsfabric/natsfabric/election"
	"github.com/natsfabric/natsfabric/fabric"
	"github.com/natsfabric/natsfabric/internal/natstest"
	"github.com/natsfabric/natsfabric/internal/natstest/testenv"
	"github.com/natsfabric/natsfabric/lock"
)

// A busyJetStream delays the first of all equal requests that a command sends to JetStream.
type busyJetStream struct {
	link *natstest.Link

	mu   sync.Mutex
	seen map[string]bool
}

// busyDelay is longer than the first timeout of every read.
const busyDelay = 2500 * time.Millisecond

func newBusyJetStream(t *testing.T, s *natstest.Server) *busyJetStream {
	b := &busyJetStream{link: s.Link()}
	nc := s.Connect()
	natstest.Must(nc.Subscribe("$JS.SLO.>", func(m *nats.Msg) {
		request := &nats.Msg{Subject: strings.Replace(m.Subject, "SLO", "API", 1), Reply: m.Reply, Header: m.Header, Data: m.Data}
		time.AfterFunc(b.delayOf(m), func() { nc.PublishMsg(request) })
	}))(t)
	natstest.Check(t, nc.Flush())
	t.Cleanup(func() { time.Sleep(busyDelay) })
	return b
}

func (b *busyJetStream) delayOf(m *nats.Msg) time.Duration {
	b.mu.Lock()
	defer b.mu.Unlock()
	request := m.Subject + " " + string(m.Data)
	if b.seen[request] {
		return 0
	}
	b.seen[request] = true
	return busyDelay
}

// forNextCommand forgets the earlier requests, and returns a server whose requests pass through b.
func (b *busyJetStream) forNextCommand() nats.InProcessConnProvider {
	b.mu.Lock()
	defer b.mu.Unlock()
	b.seen = map[string]bool{}
	return b.link.Tap(func(data []byte) { copy(data, bytes.ReplaceAll(data, []byte("PUB $JS.API."), []byte("PUB $JS.SLO."))) })
}

// inCommandBubble runs test in fake time, with a fabric that has one object of every kind.
func inCommandBubble(t *testing.T, test func(t *testing.T, s *natstest.Server)) {
	testenv.SetHome(t)
	signals := make(chan os.Signal, 1)
	signal.Notify(signals, syscall.SIGUSR2) // the goroutines of os/signal must not start in a bubble
	defer signal.Stop(signals)

	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		ctx, nc := t.Context(), s.Connect()
		node := newAgingFabric(t, fabric.Config{Cluster: "shop"}, nc).member
		natstest.Must(must(election.New(node, election.Config{Name: "billing"})).Campaign(ctx))(t)
		natstest.Must(must(lock.New(node, lock.Config{})).Acquire(ctx, "report"))(t)
		natstest.Check(t, fabric.CreateMailboxes(ctx, fabric.Config{Cluster: "shop", Conn: s.Connect()}, "printer"))
		natstest.CreateStream(t, natstest.JetStream(t, nc), jetstream.StreamConfig{Name: "ORDERS", Subjects: []string{"orders.>"}})
		natstest.Must(consume.Join(ctx, node, consume.Config{Stream: "ORDERS", Group: "bills", KeyToken: 2}))(t)
		time.Sleep(5 * time.Second)
		test(t, s)
	})
}

// runOn runs a command line in this process, and returns its exit code and all its output.
func runOn(ctx context.Context, server nats.InProcessConnProvider, line string) (int, string) {
	root := func(a *cli.App) *cobra.Command {
		a.NATS = []nats.Option{nats.InProcessServer(server)}
		return newRoot(a)
	}
	out := &output{}
	code, _ := cli.Run(ctx, root, strings.Fields("-k shop "+line), strings.NewReader(""), out, out)
	return code, out.String()
}

func TestCommandsOutlastSlowReads(t *testing.T) {
	natstest.Gate(t)
	inCommandBubble(t, func(t *testing.T, s *natstest.Server) {
		busy := newBusyJetStream(t, s)
		for _, c := range []struct{ line, want string }{
			{"status", "crawl"},
			{"status --all", "report"},
			{"doctor", "records since"},
			{"history", "billing"},
			{"history --at " + time.Now().Format(time.RFC3339), "billing"},
			{"lock list", "report"},
			{"lock show report", "holds"},
			{"job list", "livejob"},
			{"job show livejob", "STARTED"},
			{"election list", "billing"},
			{"election show billing", "billing"},
			{"member list", "PID"},
			{"group list", "crawl"},
			{"group show crawl", "0-1"},
			{"consumer list", "bills"},
			{"consumer show bills", "ORDERS"},
			{"mail list", "printer"},
			{"fabric list", "shop"},
			{"fabric prune --dry-run", ""},
		} {
			wantCode, _ := runOn(t.Context(), s.Link(), c.line)
			code, out := runOn(t.Context(), busy.forNextCommand(), c.line+" --timeout 5m")
			switch {
			case code != wantCode:
				t.Errorf("%s exits with %d, want %d:\n%s", c.line, code, wantCode, out)
			case !strings.Contains(out, c.want):
				t.Errorf("%s printed\n%s\nwant %q in it", c.line, out, c.want)
			case strings.Contains(out, context.DeadlineExceeded.Error()):
				t.Errorf("%s printed\n%s\nwant no timeout in it", c.line, out)
			}
		}
	})
}

// --timeout ends the retries, and a long one does not delay the report that JetStream is silent.
func TestCommandsGiveUpOnSilence(t *testing.T) {
	natstest.Medium(t)
	inCommandBubble(t, func(t *testing.T, s *natstest.Server) {
		natstest.Must(s.Connect().Subscribe("$JS.OFF.>", func(*nats.Msg) {}))(t)
		time.Sleep(time.Second)
		silent := s.Link().Tap(func(data []byte) { copy(data, bytes.ReplaceAll(data, []byte("PUB $JS.API."), []byte("PUB $JS.OFF."))) })
		for _, c := range []struct {
			line, want string
			after      time.Duration
		}{
			{"status --timeout 5m", "JetStream does not reply", time.Second},
			{"job list --timeout 5m", "JetStream does not reply", time.Second},
			{"doctor --timeout 5m", "JetStream does not", time.Second},
			{"lock show report --timeout 10s", "raise --timeout", 10 * time.Second},
		} {
			began := time.Now()
			_, out := runOn(t.Context(), silent, c.line)
			if took := time.Since(began).Truncate(time.Second); took != c.after {
				t.Errorf("%s took %v, want %v", c.line, took, c.after)
			}
			if !strings.Contains(out, c.want) {
				t.Errorf("%s printed\n%s\nwant %q in it", c.line, out, c.want)
			}
		}
	})
}

// The account replies while the bucket's stream does not, as when that stream's leader hangs.
func TestDoctorTellsASilentBucketFromAStall(t *testing.T) {
	natstest.Medium(t)
	inCommandBubble(t, func(t *testing.T, s *natstest.Server) {
		nc := s.Connect()
		for _, c := range []struct {
			stall        time.Duration
			wantCritical bool
		}{{stall: 8 * time.Second}, {stall: 5 * time.Minute, wantCritical: true}} {
			began := time.Now()
			sub := natstest.Must(nc.Subscribe("$JS.SLO.>", func(m *nats.Msg) {
				request := &nats.Msg{Subject: strings.Replace(m.Subject, "SLO", "API", 1), Reply: m.Reply, Data: m.Data}
				time.AfterFunc(c.stall-time.Since(began), func() { nc.PublishMsg(request) })
			}))(t)
			natstest.Check(t, nc.Flush())
			stalled := s.Link().Tap(func(data []byte) {
				copy(data, bytes.ReplaceAll(data, []byte("PUB $JS.API.STREAM."), []byte("PUB $JS.SLO.STREAM.")))
			})

			_, out := runOn(t.Context(), stalled, "doctor --nagios --timeout 10s")
			// The request that is in flight at the timeout may take 8 s more.
			if took, limit := time.Since(began), (10+8)*time.Second; took > limit {
				t.Errorf("with a stall of %v, doctor took %v, want at most %v", c.stall, took, limit)
			}
			if got := strings.Contains(out, "critical bucket: "); got != c.wantCritical {
				t.Errorf("with a stall of %v, a critical bucket is %v, want %v:\n%s", c.stall, got, c.wantCritical, out)
			}
			natstest.Check(t, sub.Unsubscribe())
			time.Sleep(c.stall)
		}
	})
}

// history --follow retries a read that has failed, so a lost request must not use up --timeout.
func TestHistoryGivesUpOnALostRequest(t *testing.T) {
	natstest.Medium(t)
	inCommandBubble(t, func(t *testing.T, s *natstest.Server) {
		natstest.Must(s.Connect().Subscribe("$JS.OFF.>", func(*nats.Msg) {}))(t)
		time.Sleep(time.Second)
		var lost atomic.Bool
		lossy := s.Link().Tap(func(data []byte) {
			request := []byte("PUB $JS.API.DIRECT.GET.")
			if bytes.Contains(data, request) && lost.CompareAndSwap(false, true) {
				copy(data, bytes.Replace(data, request, []byte("PUB $JS.OFF.DIRECT.GET."), 1))
			}
		})

		ctx, cancel := context.WithTimeout(t.Context(), 20*time.Second)
		defer cancel()
		_, out := runOn(ctx, lossy, "history --follow --timeout 5m")
		if !lost.Load() {
			t.Fatal("no request was lost")
		}
		if want := "billing"; !strings.Contains(out, want) {
			t.Errorf("within 20s, history printed\n%s\nwant %q in it", out, want)
		}
	})
}
