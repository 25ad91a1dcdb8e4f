//go:build unix

package fabrictest_test

import (
	"syscall"
	"testing"
	"time"

	"github.com/natsfabric/natsfabric/fabric"
	"github.com/natsfabric/natsfabric/fabric/fabrictest"
	"github.com/natsfabric/natsfabric/internal/natstest"
)

// TestFakeTimeCost measures the processor time of a simulated hour, and checks the advice of the testing guide: that a
// longer lease saves some of it, and that nodes which leave during the wait save nearly all.
func TestFakeTimeCost(t *testing.T) {
	natstest.Campaign(t)
	defaults := costOfAnHour(t, fabric.DefaultLease, false)
	longLease := costOfAnHour(t, time.Minute, false)
	left := costOfAnHour(t, fabric.DefaultLease, true)
	t.Logf("an hour costs %v with the default lease, %v with a lease of a minute, and %v after the nodes have left", defaults, longLease, left)
	if longLease >= defaults || left > defaults/20 {
		t.Error("want less with the longer lease, and less than a twentieth after the nodes have left")
	}
}

// costOfAnHour returns the processor time that a fabric of three idle nodes uses in an hour of fake time.
func costOfAnHour(t *testing.T, lease time.Duration, leaveFirst bool) (cost time.Duration) {
	fabrictest.FakeTime(t, func(t *testing.T) {
		f := fabrictest.New(t)
		for _, pid := range []fabric.PID{"a", "b", "c"} {
			node := f.Join(pid, func(cfg *fabric.Config) { cfg.Lease, cfg.Logger = lease, nil })
			if leaveFirst {
				natstest.Check(t, node.Leave(t.Context()))
			}
		}
		before := processorTime(t)
		time.Sleep(time.Hour)
		cost = processorTime(t) - before
	})
	return cost
}

func processorTime(t *testing.T) time.Duration {
	var usage syscall.Rusage
	natstest.Check(t, syscall.Getrusage(syscall.RUSAGE_SELF, &usage))
	return time.Duration(usage.Utime.Nano() + usage.Stime.Nano())
}
