//go:build unix

package tests

import (
	"testing"

	"github.com/natsfabric/natsfabric/internal/natstest"
)

var (
	mixedMessages = natstest.Suite{Pkg: "./tests", Run: "TestMixedMessages"}
	mixedOthers   = natstest.Suite{Pkg: "./tests", Run: "TestMixed(Many|Election|Group)"}
	rollingUpdate = natstest.Suite{Pkg: "./tests", Run: "TestRollingUpdate"}
	earlierStore  = natstest.Suite{Pkg: "./tests", Run: "TestStoresOfEarlierReleases$"}
)

// upgradeMutant returns a variant that one of the suites must catch.
func upgradeMutant(name, file, old, new string, suites ...natstest.Suite) natstest.Mutant {
	return natstest.Mutant{Name: name, File: file, Old: old, New: new, Suites: suites}
}

var upgradeMutants = []natstest.Mutant{
	upgradeMutant("another letter for a send", "internal/protocol/wire/kind.go", "KindSend      Kind = 's'", "KindSend      Kind = 'S'", mixedMessages),
	upgradeMutant("another letter for a probe of a link", "internal/protocol/wire/kind.go", "KindProbe  Kind = 'p'", "KindProbe  Kind = 'P'", mixedMessages, rollingUpdate),
	upgradeMutant("another letter for a query", "internal/protocol/wire/kind.go", "KindRequest   Kind = 'q'", "KindRequest   Kind = 'Q'", mixedOthers),
	upgradeMutant("another version of announcements", "internal/coordination/roster/wire.go", "const wireVersion = 5", "const wireVersion = 6", rollingUpdate),
	upgradeMutant("another name for the lease of a session", "internal/coordination/lease/record.go", "`json:\"lease_ms\"`", "`json:\"lease\"`", mixedOthers, rollingUpdate),
	upgradeMutant("another name for the term of a claim", "internal/coordination/lease/record.go", "	Term  uint64    `json:\"term\"`", "	Term  uint64    `json:\"osPID\"`", earlierStore),
	upgradeMutant("another name for the mark of a manual run", "election/job_run.go", `json:"manual,`, `json:"by_hand,`, earlierStore),
	upgradeMutant("another key for what a leader keeps", "internal/protocol/bucketkey/key.go", `prefixElectionValue = "e."`, `prefixElectionValue = "k."`, earlierStore),
	upgradeMutant("another key for the value of an index", "internal/protocol/bucketkey/key.go", `prefixGroupValue    = "d."`, `prefixGroupValue = "w."`, earlierStore),
}

// TestUpgradeMutants checks that the tests detect changes that would break a member of the previous
// release. Without -mutate, it only checks that the mutants still match the source.
//
// The mutants change the wire format and the stored records. A fabric that runs only this build
// does not notice them, but one with members of the previous release must:
//
//	go test ./tests -run UpgradeMutants -mutate -v -timeout 30m
func TestUpgradeMutants(t *testing.T) { natstest.Mutants(t, root, *mutate, upgradeMutants) }
