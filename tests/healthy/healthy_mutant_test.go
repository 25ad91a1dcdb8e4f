//go:build unix

package healthy

import (
	"testing"

	"github.com/natsfabric/natsfabric/internal/natstest"
)

// Each mutant lets a fault spread to healthy work, and names the cells of
// TestHealthyWorkKeepsRunning that must notice it:
//
//	go test ./tests/healthy -run HealthyWorkMutants -mutate -v -timeout 30m
func TestHealthyWorkMutants(t *testing.T) {
	cells := func(pattern string) []natstest.Suite {
		return []natstest.Suite{{Pkg: "./tests/healthy", Run: "TestHealthyWorkKeepsRunning/" + pattern}}
	}
	natstest.Mutants(t, root, *mutate, []natstest.Mutant{
		{
			Name: "writes bypass the throttle", File: "internal/kv/throttle_class.go",
			Old: "if bucketkey.IsMembership(key) {", New: "if true {",
			Suites: cells("write_burst/slow_disk"),
		},
		{
			Name: "a reconnect waits for the jitter of TLS", File: "internal/nats/conn/reconnect.go",
			Old: "case userDelay ||", New: "case true || userDelay ||",
			Suites: cells("(outage|server_restart)/all"),
		},
		{
			Name: "Task.Put does not wait for NATS", File: "balance/task_values.go",
			Old: "if err == nil || isPermanent(err) {", New: "if true {",
			Suites: cells("outage/ideal"),
		},
		{
			Name: "partitions are released only together", File: "balance/config.go",
			Old: "&& !c.reportsChanges()", New: "&& !c.reportsChanges() && false",
			Suites: cells("slow_unit/ideal"),
		},
	})
}
