package process

import (
	"testing"

	"github.com/natsfabric/natsfabric/internal/natstest"
)

// Scans are slow while their commands compute. If each waited for the last one, the commands of a
// host with one processor would lose the time to clean up.
func TestSlowScansDoNotDelayAnotherStop(t *testing.T) {
	natstest.Medium(t)
	UseOneProcessor(t)
	r := start(t, Spec{Grace: Grace{Finish: long}}, `echo $$; exec sleep 1000`)
	pid := r.line()

	const slowScans = 15
	for i := range slowScans {
		select {
		case sharedScans.turns <- struct{}{}:
			defer sharedScans.leave()
		default:
			t.Fatalf("%d scans can run at once, want more than %d", i, slowScans)
		}
	}

	r.handOver()
	awaitKill(t, "the command", pid)
}
