package main

import (
	"context"
	"io"
	"os"
	"os/signal"
	"strings"
	"testing"

	"github.com/nats-io/nats.go"
	"github.com/spf13/cobra"

	"github.com/natsfabric/natsfabric/cmd/fabric-node/internal/cli"
	"github.com/natsfabric/natsfabric/internal/natstest"
)

// A lineRunner runs a command line in the fabric shop, and checks its exit code.
type lineRunner func(wantCode int, line string, stdout io.Writer) (stderr string)

// startSignalHandling starts the goroutines of os/signal, which must not start in a bubble.
func startSignalHandling() {
	signals := make(chan os.Signal, 1)
	signal.Notify(signals, os.Interrupt)
	signal.Stop(signals)
}

// withCommandInFakeTime is natstest.Bubble for a test that runs the command in its own process.
// A wrapped command is not started, and succeeds at once.
func withCommandInFakeTime(t *testing.T, test func(*testing.T, *natstest.Server, lineRunner)) {
	startSignalHandling()
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		root := func(a *cli.App) *cobra.Command {
			a.NATS = []nats.Option{nats.InProcessServer(s.Provider())}
			a.FakeCommand = func(context.Context) int { return 0 }
			return newRoot(a)
		}
		test(t, s, func(wantCode int, line string, stdout io.Writer) string {
			t.Helper()
			// Nothing dials this address. The default one would use the user's saved login.
			args := strings.Fields(line + " -k shop -s nats://127.0.0.1:1")
			var errs output
			if code, _ := cli.Run(t.Context(), root, args, strings.NewReader(""), stdout, &errs); code != wantCode {
				t.Errorf("%s: exit code %d, want %d: %s", line, code, wantCode, errs.String())
			}
			return errs.String()
		})
	})
}
