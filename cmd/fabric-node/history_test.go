package main

import (
	"bytes"
	"fmt"
	"testing"
	"time"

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
	withCommandInFakeTime(t, func(t *testing.T, s *natstest.Server, runLine lineRunner) {
		// A shorter history is read whole before its first event is printed.
		const terms = 4200
		node := joinShop(t, "", "web-1", func(c *fabric.Config) { c.NATS = s.Link().Options() })
		for i := range terms {
			e := must(election.New(node, election.Config{Name: fmt.Sprint("export-", i)}))
			term := natstest.Must(e.Campaign(t.Context()))(t)
			natstest.Check(t, term.Resign(t.Context()))
		}
		time.Sleep(5 * time.Second) // the history is recorded in the background

		var out pager
		runLine(exit.OK, "history -o ndjson", &out)
		if out.lines < terms {
			t.Errorf("got %d events, want at least %d", out.lines, terms)
		}
	})
}
