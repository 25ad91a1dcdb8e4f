package main

import (
	"bytes"
	"fmt"
	"os"
	"os/signal"
	"strings"
	"testing"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/spf13/cobra"

	"github.com/natsfabric/natsfabric/cmd/fabric-node/internal/cli"
	"github.com/natsfabric/natsfabric/cmd/fabric-node/internal/exit"
	"github.com/natsfabric/natsfabric/election"
	"github.com/natsfabric/natsfabric/fabric"
	"github.com/natsfabric/natsfabric/internal/natstest"
)

// A pager counts lines, and pauses at the first one.
type pager struct{ lines int }

func (p *pager) Write(text []byte) (int, error) {
	if p.lines == 0 {
		time.Sleep(time.Minute)
	}
	p.lines += bytes.Count(text, []byte("\n"))
	return len(text), nil
}

func TestHistoryWaitsForAPager(t *testing.T) {
	natstest.Gate(t)
	signals := make(chan os.Signal, 1)
	signal.Notify(signals, os.Interrupt) // the goroutines of os/signal must not start in a bubble
	signal.Stop(signals)

	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		// A shorter history is read whole before its first event is printed.
		const terms = 2100
		node := joinShop(t, "", "web-1", func(c *fabric.Config) { c.NATS = s.Link().Options() })
		for i := range terms {
			e := must(election.New(node, election.Config{Name: fmt.Sprint("export-", i)}))
			term := natstest.Must(e.Campaign(t.Context()))(t)
			natstest.Check(t, term.Resign(t.Context()))
		}
		time.Sleep(5 * time.Second) // the history is recorded in the background

		root := func(a *cli.App) *cobra.Command {
			a.NATS = []nats.Option{nats.InProcessServer(s.Provider())}
			return newRoot(a)
		}
		// Nothing dials this address. The default one would use the user's saved login.
		args := strings.Fields("history -k shop -s nats://127.0.0.1:1 -o ndjson")
		var out pager
		var errs output
		if code, _ := cli.Run(t.Context(), root, args, strings.NewReader(""), &out, &errs); code != exit.OK {
			t.Errorf("exit code %d, want 0: %s", code, errs.String())
		}
		if out.lines < 2*terms {
			t.Errorf("got %d events, want at least %d", out.lines, 2*terms)
		}
	})
}
