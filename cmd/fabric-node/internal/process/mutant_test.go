//go:build unix

package process

import (
	"flag"
	"runtime"
	"testing"

	"github.com/natsfabric/natsfabric/internal/natstest"
)

var mutate = flag.Bool("mutate", false, "run the broken variants of TestMutants")

// TestMutants has deliberately broken variants of Run, which the tests must catch:
//
//	go test ./cmd/fabric-node/internal/process -run Mutants -mutate -v -timeout 30m
func TestMutants(t *testing.T) {
	const pkg = "cmd/fabric-node/internal/process"
	mutantIn := func(file, name, old, changed, tests string) natstest.Mutant {
		return natstest.Mutant{Name: name, File: pkg + "/" + file, Old: old, New: changed, Suites: []natstest.Suite{{Pkg: "./" + pkg, Run: tests}}}
	}
	mutant := func(name, old, changed, tests string) natstest.Mutant {
		return mutantIn("run.go", name, old, changed, tests)
	}
	const handleLoss = "			r.handleLoss(context.Cause(held))\n"
	ignoreLossIn := func(phase string) natstest.Mutant {
		return mutant("a lost lease is ignored in the phase "+phase, "		case <-lost:\n			lost = nil\n"+handleLoss,
			"		case <-lost:\n			lost = nil\n			if r.phase != "+phase+" {\n"+handleLoss+"			}\n", "TestLossInEveryPhase/^"+phase+"$")
	}

	mutants := []natstest.Mutant{
		ignoreLossIn("running"),
		ignoreLossIn("finishing"),
		ignoreLossIn("leftovers"),
		mutant("a lost lease does not shorten the time to finish", "(r.killDue == nil || at.Before(r.killAt))", "r.killDue == nil", "TestLossInEveryPhase/^finishing$"),
		mutant("Run does not wait for leftovers", "for exited != nil || !r.child.gone() {", "for exited != nil {", "TestTimeToFinish/^leftovers_take"),
	}
	if runtime.GOOS == "linux" {
		mutants = append(mutants,
			mutant("the kill waits for a scan", "timer.watch(c)", "", "TestLossKillsWhileScansAreBlocked/^running$"),
			mutantIn("scan_queue_linux.go", "scans share nothing", "== begunEarlier", ">= begunEarlier", "TestLostLeaseStopsAllWork/^balance$"),
		)
	}
	natstest.Mutants(t, "../../../..", *mutate, mutants)
}
