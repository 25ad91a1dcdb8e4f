//go:build unix

package tests

import (
	"context"
	"errors"
	"fmt"
	"os"
	"os/signal"
	"syscall"
	"testing"

	"github.com/natsfabric/natsfabric/fabric"
	"github.com/natsfabric/natsfabric/internal/natstest"
	"github.com/natsfabric/natsfabric/internal/natstest/deploytest"
	"github.com/natsfabric/natsfabric/internal/natstest/nodetest"
)

// errgroupReplicaEnv has the PID of a process that runs the errgroup program.
const errgroupReplicaEnv = "NATSFABRIC_ERRGROUP_REPLICA"

func init() { nodetest.AsChild(errgroupReplicaEnv, runErrgroupReplica) }

// runErrgroupReplica prints each item that it has done.
func runErrgroupReplica(pid string) error {
	ctx, stop := signal.NotifyContext(context.Background(), syscall.SIGTERM)
	defer stop()
	cfg := nodetest.Config(os.Getenv("FABRIC_SERVER"), fabric.PID(pid))
	if err := deploytest.Replica(ctx, cfg, func(item string) { fmt.Println(item) }); !errors.Is(err, context.Cause(ctx)) {
		return err
	}
	return nil
}

// TestErrgroupServiceLosesNothingAtSIGTERM restarts three busy processes twice.
func TestErrgroupServiceLosesNothingAtSIGTERM(t *testing.T) {
	natstest.Gate(t)
	server := natstest.Start(t)
	js := natstest.JetStream(t, server.Connect())
	ledger := deploytest.NewLedger(t, js, 1)
	start := func(pid fabric.PID) *process {
		p := &process{}
		cmd := nodetest.ChildCommand(os.Args[0], errgroupReplicaEnv, string(pid))
		cmd.Env = append(cmd.Env, "FABRIC_SERVER="+server.URL())
		p.childProcess = spawn(t, string(pid), cmd, func(line []byte) {
			p.lines = append(p.lines, string(line))
			ledger.Done(string(line))
		})
		return p
	}
	awaitTraffic := func(p *process) {
		for _, kind := range []string{"request-", "reliable-", "durable-"} {
			p.awaitOutput(kind)
		}
	}

	replicas := []fabric.PID{"web-0", "web-1", "web-2"}
	running := map[fabric.PID]*process{}
	for _, pid := range replicas {
		running[pid] = start(pid)
	}
	observer := nodetest.Join(t, server.URL(), "observer")
	for _, pid := range replicas { // a replica serves once it handles its inbox, or a moment later
		nodetest.Until(t, func() error {
			_, err := observer.Request(t.Context(), pid, []byte("probe-"+pid))
			return err
		})
	}
	nodetest.Until(t, func() error {
		_, err := observer.Anycast(t.Context(), "greet", []byte("probe-service"))
		return err
	})
	stopLoad := ledger.StartLoad(js, func(pid fabric.PID) *fabric.Node { return nodetest.Join(t, server.URL(), pid) }, replicas)
	defer stopLoad()

	for range 2 {
		for _, pid := range replicas {
			awaitTraffic(running[pid])
			running[pid].stop()
			running[pid] = start(pid)
			awaitTraffic(running[pid])
		}
	}

	stopLoad()
	natstest.Eventually(t, "the stored messages", func() bool { return len(ledger.Missing()) == 0 })
	for _, p := range running {
		p.stop()
	}
	ledger.Check()
}
