package process_test

import (
	"context"
	"encoding/json"
	"fmt"
	"io"
	"os"
	"os/signal"
	"slices"
	"strconv"
	"strings"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"
	"github.com/spf13/cobra"

	"github.com/natsfabric/natsfabric/cmd/fabric-node/internal/cli"
	"github.com/natsfabric/natsfabric/cmd/fabric-node/internal/cmdtest"
	"github.com/natsfabric/natsfabric/cmd/fabric-node/internal/consumer"
	"github.com/natsfabric/natsfabric/cmd/fabric-node/internal/group"
	"github.com/natsfabric/natsfabric/cmd/fabric-node/internal/pipe"
	"github.com/natsfabric/natsfabric/cmd/fabric-node/internal/process"
	"github.com/natsfabric/natsfabric/internal/natstest"
)

// A wrapper is a command line of fabric-node that runs in the test's process.
type wrapper struct {
	options    []nats.Option
	stdin      io.Reader
	stdout     io.Writer
	log        cmdtest.Output
	leaseReads atomic.Int64
}

// start runs the command line until it ends by itself, or the test does.
func (w *wrapper) start(t *testing.T, args ...string) (ended <-chan struct{}) {
	newRoot := func(a *cli.App) *cobra.Command {
		a.NATS = w.options
		a.LeaseReads = &w.leaseReads
		a.RawErr = nil // a stray would keep a pipe to the log open
		root := &cobra.Command{SilenceUsage: true, SilenceErrors: true}
		root.PersistentPreRunE = func(cmd *cobra.Command, _ []string) error {
			err := a.Opts.Resolve(cmd.Flags(), os.LookupEnv)
			a.Log = a.NewLogger(a.Opts)
			return err
		}
		a.Opts.Bind(root.PersistentFlags())
		root.AddCommand(group.NewBalance(a), consumer.NewConsume(a), pipe.New(a))
		return root
	}

	// Nothing dials this address. The default one would use the user's saved login.
	args = append(strings.Fields("-k shop -i a -s nats://127.0.0.1:1"), args...)
	done := make(chan struct{})
	go func() {
		defer close(done)
		cli.Run(t.Context(), newRoot, args, w.stdin, w.stdout, &w.log)
	}()
	t.Cleanup(func() {
		if t.Failed() {
			t.Logf("%q:\n%s", args, &w.log)
		}
		natstest.Await(t, "the end of the wrapper", done)
	})
	return done
}

// storeOrders creates the stream ORDERS, with one message for each of n keys.
func storeOrders(t *testing.T, s *natstest.Server, n int) {
	js := natstest.JetStream(t, s.Connect())
	natstest.CreateStream(t, js, jetstream.StreamConfig{Name: "ORDERS", Subjects: []string{"orders.*"}})
	for i := range n {
		natstest.Must(js.Publish(t.Context(), fmt.Sprint("orders.", i), nil))(t)
	}
}

// commandCell runs real commands under a wrapper, whose line has %d for their number. A lease that
// expires soon could do so too early on a busy machine, so a closed connection ends a long one.
func commandCell(line string) lossCell {
	// Each command leaves an orphan in a group of its own, which prints the PIDs of both.
	const script = `(setsid sh -c 'echo $0 $$; exec sleep 1000' $$ &); exec sleep 1000`
	alive := func(pid int) bool { return cmdtest.Alive(strconv.Itoa(pid)) }

	return func(t *testing.T, size int) int {
		process.Need(t, "setsid")
		process.UseOneProcessor(t)
		s := natstest.Start(t)
		storeOrders(t, s, size)
		pids, stdout, err := os.Pipe()
		natstest.Check(t, err)
		t.Cleanup(func() { pids.Close(); stdout.Close() })

		connected, disconnect := context.WithCancel(t.Context())
		defer disconnect()
		closeLater := nats.ConnectHandler(func(nc *nats.Conn) { context.AfterFunc(connected, nc.Close) })
		w := &wrapper{options: []nats.Option{nats.InProcessServer(s.Link()), closeLater}, stdout: stdout}
		args := strings.Fields(fmt.Sprintf(line, size) + " --ttl 1m --grace 0 -- sh -c")
		ended := w.start(t, append(args, script)...)

		commands, strays := make([]int, size), make([]int, size)
		for i := range size {
			pids.SetReadDeadline(time.Now().Add(cmdtest.Patience))
			natstest.Must(fmt.Fscanln(pids, &commands[i], &strays[i]))(t)
			defer syscall.Wait4(strays[i], nil, syscall.WNOHANG, nil) // scans would read its zombie
		}

		// The commands' groups are killed without a scan, and each kill is logged.
		unblock := process.BlockScans(t)
		disconnect()
		natstest.Eventually(t, "the kill of all commands", func() bool { return !slices.ContainsFunc(commands, alive) })
		natstest.Eventually(t, "the log of each kill", func() bool {
			return strings.Count(w.log.String(), "killed the command") == size
		})

		// The scans of all commands are waiting now, and find the strays.
		before := process.CountReads(t)
		unblock()
		natstest.Await(t, "the end of the wrapper", ended)
		reads := process.CountReads(t) - before
		if slices.ContainsFunc(strays, alive) {
			t.Error("a stray has outlived its wrapper")
		}
		return reads
	}
}

// pipeCell cuts off a program behind pipe that holds size stream messages, and answers none.
func pipeCell(t *testing.T, size int) (visits int) {
	signals := make(chan os.Signal, 1)
	signal.Notify(signals, os.Interrupt) // the goroutines of os/signal must not start in a bubble
	signal.Stop(signals)

	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		storeOrders(t, s, size)
		stdin, commands := io.Pipe()
		defer commands.Close()
		var events cmdtest.Output
		link := s.Link()
		defer link.Heal()
		w := &wrapper{options: []nats.Option{nats.InProcessServer(link)}, stdin: stdin, stdout: &events}
		const lease = 5 * time.Second
		w.start(t, "pipe", "--ttl", lease.String())

		fmt.Fprintf(commands, `{"op":"consume","group":"ORDERS","stream":"ORDERS","group":"bills","key_token":2,"workers":%d}`+"\n", size)
		natstest.Eventually(t, "all messages", func() bool {
			return strings.Count(events.String(), `"type":"message"`) == size
		})

		w.leaseReads.Store(0)
		link.Cut()
		time.Sleep(lease)
		visits = int(w.leaseReads.Load())

		told := map[uint64]bool{}
		for line := range strings.Lines(events.String()) {
			var ev pipe.CancelEvent
			natstest.Check(t, json.Unmarshal([]byte(line), &ev))
			if ev.Type == "cancel" && ev.WithinMS != nil && *ev.WithinMS > 0 {
				told[ev.Re] = true
			}
		}
		if len(told) != size {
			t.Errorf("%d messages are canceled in time, want %d", len(told), size)
		}
	})
	return visits
}
