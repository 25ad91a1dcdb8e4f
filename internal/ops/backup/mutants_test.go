package backup

import (
	"flag"
	"testing"

	"github.com/natsfabric/natsfabric/internal/natstest"
)

var mutate = flag.Bool("mutate", false, "run the broken variants of TestMutants")

// Each variant breaks one step of the proof:
//
//	go test ./internal/ops/backup -run Mutants -mutate -v
func TestMutants(t *testing.T) {
	mutant := func(name, file, old, changed string) natstest.Mutant {
		suites := []natstest.Suite{{Pkg: "./internal/ops/backup", Run: "TestBackupsOfRunningWork$"}}
		return natstest.Mutant{Name: name, File: "internal/ops/backup/" + file, Old: old, New: changed, Suites: suites}
	}
	natstest.Mutants(t, "../../..", *mutate, []natstest.Mutant{
		mutant("the copy stops at the first last sequence", "catch_up.go", "if !p.sawGap {\n\t\t\treturn checkCount(s, info)", "if true {\n\t\t\treturn nil"),
		mutant("inputs are copied before progress", "order.go", "o.progress, o.queues, o.plain)", "o.plain, o.progress, o.queues)"),
		mutant("the bucket is not renumbered", "restore.go", "firstRevision(bucket, time.Now())", "bucket.FirstSeq"),
	})
}
