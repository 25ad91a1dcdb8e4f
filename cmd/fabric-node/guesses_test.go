package main

import (
	"strings"
	"testing"

	"github.com/natsfabric/natsfabric/cmd/fabric-node/internal/exit"
	"github.com/natsfabric/natsfabric/internal/natstest"
)

func TestOtherWaysToAskForJSON(t *testing.T) {
	t.Setenv("FABRIC_OUTPUT", "table")
	for line, same := range map[string]string{
		"version --json":          "version -o json",
		"--json version":          "version -o json",
		"version --json=false":    "version",
		"version --json -o table": "version",
		"--version":               "version",
		"--version -o json":       "version -o json",
		"--version -o ndjson":     "version -o ndjson",
		"--json --version":        "version -o json",
		"nonsense --json":         "nonsense -o json",
		"status --json --bad":     "status -o json --bad",
	} {
		_, got, _ := runCLI(t, strings.Fields(line)...)
		if _, want, _ := runCLI(t, strings.Fields(same)...); got != want || got == "" {
			t.Errorf("%s prints %q, want %q", line, got, want)
		}
	}
}

func TestGuessedCommandsPointToTheRightOne(t *testing.T) {
	t.Parallel()
	url := natstest.Start(t).URL()
	joinShop(t, url, "web-1")
	shop := inShop(t, url)
	shop(exit.Usage, "leader billing").stderr("did you mean election?")
	shop(exit.Usage, "locks").stderr("did you mean lock list?")
	shop(exit.Usage, "consume lag").stderr("fabric-node consumer show GROUP")
	shop(exit.Usage, "consume lag ORDERS").stderr("fabric-node consumer show GROUP")
	shop(exit.Usage, "consume skip ORDERS 7").stderr("fabric-node consumer skip GROUP SEQUENCE")
	shop(exit.Usage, "consume retry ORDERS --all").stderr("fabric-node consumer retry GROUP")
	shop(exit.Usage, "consume ORDERS 7").nowhere("did you mean")
	expect(t, exit.Usage, "consume", "skip", "--", "true").nowhere("did you mean") // a stream named skip
}
