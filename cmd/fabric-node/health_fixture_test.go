//go:build unix

package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"
	"github.com/spf13/cobra"

	"github.com/natsfabric/natsfabric/cmd/fabric-node/internal/cli"
	"github.com/natsfabric/natsfabric/fabric"
	"github.com/natsfabric/natsfabric/internal/base/pause"
	"github.com/natsfabric/natsfabric/internal/natstest"
	"github.com/natsfabric/natsfabric/internal/ops/gauge"
	"github.com/natsfabric/natsfabric/status"
)

const (
	// healthScrapeInterval is shorter than healthWorkTime, so that a scrape sees every attempt.
	healthScrapeInterval = 20 * time.Second
	// healthWorkTime is how long a job or a message takes, and how long work runs before it fails.
	healthWorkTime = 21 * time.Second
	// healthDowntime is how long a slow restart takes.
	healthDowntime = 30 * time.Second
	// healthLease is long, because each renewal costs real time.
	healthLease = time.Minute
)

// A workBehavior is what the user's function or command does.
type workBehavior int32

const (
	behavesWell workBehavior = iota
	failsSoon
	exitsSoon // without an error
	takesMinutes
	neverReturns // until it is repaired, whatever its context says
)

// A healthHost runs one kind of work in fake time, and restarts its process like a service manager.
type healthHost struct {
	t         *testing.T
	server    *natstest.Server
	link      *natstest.Link
	kind      workKind
	asCommand bool
	began     time.Time
	faultEnds time.Duration // after began

	behavior     atomic.Int32 // a workBehavior
	slowRestarts atomic.Bool
	calls        atomic.Int32 // of the work
	log          output

	stopping  context.Context    // canceled by terminate
	terminate context.CancelFunc // stands for SIGTERM, and ends the restarts
	manager   sync.WaitGroup
}

func (h *healthHost) behave(b workBehavior) { h.behavior.Store(int32(b)) }

func (h *healthHost) sleepUntil(d time.Duration) { time.Sleep(time.Until(h.began.Add(d))) }

// work is the user's function or command.
func (h *healthHost) work(ctx context.Context) error {
	h.calls.Add(1)
	for began := time.Now(); ; time.Sleep(time.Second) {
		switch b, took := workBehavior(h.behavior.Load()), time.Since(began); {
		case b == neverReturns:
		case ctx.Err() != nil:
			return ctx.Err()
		case took < healthWorkTime, b == takesMinutes && took < 4*time.Minute:
		case b == failsSoon:
			return errors.New("the database is down")
		case b == exitsSoon, !h.kind.keepsRunning:
			return nil
		}
	}
}

func (h *healthHost) start() {
	ctx, cancel := context.WithCancel(h.t.Context())
	h.stopping, h.terminate = ctx, cancel
	h.manager.Go(func() {
		for ctx.Err() == nil {
			h.runProcess(ctx)
			delay := time.Second
			switch {
			case h.kind.crontab:
				delay = time.Until(time.Now().Truncate(time.Minute).Add(time.Minute))
			case h.slowRestarts.Load():
				delay = healthDowntime
			}
			pause.For(ctx, delay)
		}
	})
}

func (h *healthHost) stop() {
	h.terminate()
	h.manager.Wait()
}

// redeploy restarts the process every two minutes, until a time.
func (h *healthHost) redeploy(until time.Duration) {
	for time.Since(h.began)+2*time.Minute <= until {
		time.Sleep(2*time.Minute - healthDowntime)
		h.stop()
		time.Sleep(healthDowntime)
		h.start()
	}
}

// runProcess runs the Go program or the wrapper once.
func (h *healthHost) runProcess(ctx context.Context) {
	if h.asCommand {
		h.runCommandLine(ctx, fmt.Sprintf("%s -i a --ttl %v -- true", h.kind.command, healthLease))
		return
	}

	node, err := fabric.Join(ctx, fabric.Config{
		Cluster: "shop", PID: "a", Lease: healthLease, Guest: h.kind.guest, NATS: []nats.Option{nats.InProcessServer(h.link)},
	})
	if err == nil {
		defer node.Leave(context.WithoutCancel(ctx))
		err = h.kind.program(ctx, node, h.work)
	}
	fmt.Fprintln(&h.log, "the program has ended:", err)
}

// runCommandLine runs fabric-node with h.work as its command, and returns the exit code.
func (h *healthHost) runCommandLine(ctx context.Context, line string) int {
	root := func(a *cli.App) *cobra.Command {
		a.NATS = []nats.Option{nats.InProcessServer(h.link)}
		a.FakeCommand = func(ctx context.Context) int {
			if h.work(ctx) != nil {
				return 1
			}
			return 0
		}
		return newRoot(a)
	}
	args := strings.Fields("-k shop " + line)
	for i := range args {
		args[i] = strings.ReplaceAll(args[i], "EVERY_MINUTE", "* * * * *")
	}
	code, _ := cli.Run(ctx, root, args, strings.NewReader(""), io.Discard, &h.log)
	return code
}

// publishOrder stores a message, if the work is a consumer.
func (h *healthHost) publishOrder() {
	if !h.kind.needsOrders {
		return
	}
	js := natstest.JetStream(h.t, h.server.Connect())
	natstest.CreateStream(h.t, js, jetstream.StreamConfig{Name: "ORDERS", Subjects: []string{"orders.*"}})
	natstest.Must(js.Publish(h.t.Context(), "orders.1", nil))(h.t)
}

// scrapeUntil returns the fabric's metrics by series, for each healthScrapeInterval up to end.
func (h *healthHost) scrapeUntil(end time.Duration) (scrapes []map[string]float64) {
	cfg := status.Config{Conn: h.server.Connect(), Cluster: "shop"}
	for at := time.Duration(0); at <= end; at += healthScrapeInterval {
		h.sleepUntil(at + 2500*time.Millisecond) // nothing else happens at such a time
		f, err := status.Read(h.t.Context(), cfg)
		if err != nil {
			h.t.Errorf("status at %v: %v", at, err)
			return scrapes
		}

		scrape := map[string]float64{}
		for _, s := range append(gauge.SamplesOf(f), gauge.Sample{Family: gauge.Connected, Value: 1}) {
			labels := []string{`fabric="shop/production"`}
			for i, name := range s.Labels {
				labels = append(labels, fmt.Sprintf("%s=%q", name, s.LabelValues[i]))
			}
			scrape[s.PrometheusName()+"{"+strings.Join(labels, ",")+"}"] = s.Value
		}
		scrapes = append(scrapes, scrape)
		for _, p := range f.Problems {
			fmt.Fprintf(&h.log, "status at %v: %s: %s\n", at, p.Code, p.Text)
		}
	}
	return scrapes
}
