//go:build unix

package tests

import (
	"flag"
	"testing"

	"github.com/natsfabric/natsfabric/internal/natstest"
)

// Deliberately broken variants of today's wire and records. A fabric of today's build alone
// does not notice them; one that has members of the release before must:
//
//	go test ./tests -run UpgradeMutants -mutate -v -timeout 30m
var mutate = flag.Bool("mutate", false, "run the broken variants of TestUpgradeMutants")

var (
	mixedMessages = natstest.Suite{Pkg: "./tests", Run: "TestMixedMessages"}
	mixedOthers   = natstest.Suite{Pkg: "./tests", Run: "TestMixed(Many|Election|Group)"}
	rollingUpdate = natstest.Suite{Pkg: "./tests", Run: "TestRollingUpdate"}
	earlierStore  = natstest.Suite{Pkg: "./tests", Run: "TestStoreOfBefore$"}
)

// upgradeMutant returns a variant that one of the suites must catch.
func upgradeMutant(name, file, old, new string, suites ...natstest.Suite) natstest.Mutant {
	return natstest.Mutant{Name: name, File: file, Old: old, New: new, Suites: suites}
}

var upgradeMutants = []natstest.Mutant{
	upgradeMutant("another letter for a send", "internal/wire/kind.go", "KindSend      Kind = 's'", "KindSend      Kind = 'S'", mixedMessages),
	upgradeMutant("another letter for a probe of a link", "internal/wire/kind.go", "KindProbe  Kind = 'p'", "KindProbe  Kind = 'P'", mixedMessages, rollingUpdate),
	upgradeMutant("another letter for a query", "internal/wire/kind.go", "KindRequest   Kind = 'q'", "KindRequest   Kind = 'Q'", mixedOthers),
	upgradeMutant("another version of announcements", "internal/roster/wire.go", "const wireVersion = 5", "const wireVersion = 6", rollingUpdate),
	upgradeMutant("another name for the lease of a session", "internal/lease/record.go", "`json:\"lease_ms\"`", "`json:\"lease\"`", mixedOthers, rollingUpdate),
	upgradeMutant("another name for the term of a claim", "internal/lease/record.go", "	Term  uint64    `json:\"term\"`", "	Term  uint64    `json:\"osPID\"`", earlierStore),
	upgradeMutant("another key for what a leader keeps", "internal/lease/fenced_writer.go", "return \"e.\" + name", "return \"k.\" + name", earlierStore),
	upgradeMutant("another key for the value of an index", "internal/lease/keys.go", "prefixValue       = \"d.\"", "prefixValue = \"w.\"", earlierStore),
}

// TestUpgradeMutants checks that what a member of the release before would trip over is
// noticed. Without -mutate it only checks that the variants keep up with the files.
func TestUpgradeMutants(t *testing.T) { natstest.Mutants(t, root, *mutate, upgradeMutants) }
