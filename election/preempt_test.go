package election_test

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"testing"
	"time"

	"github.com/natsfabric/natsfabric/election"
	"github.com/natsfabric/natsfabric/fabric"
	"github.com/natsfabric/natsfabric/internal/natstest"
)

// The preferred host's program fails at once, and is restarted under a new PID. It waits longer for each preemption, whichever
// of the other hosts leads. One long term ends the backoff.
func TestPreemptionBacksOff(t *testing.T) {
	natstest.Medium(t)
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		ctx, stop := context.WithCancel(t.Context())
		for _, pid := range []string{"spare-1", "spare-2"} {
			spare := electionWithPriority(t, joinFor(t, s, pid, time.Minute), 0, false)
			ended := natstest.Go(func() error { return spare.Lead(ctx, untilCanceled) })
			defer func() { stop(); <-ended }()
		}
		var waits []time.Duration
		for i, works := range []time.Duration{0, 0, 0, 3 * time.Minute, 0, 0} {
			time.Sleep(time.Second)
			node := join(t, s, fmt.Sprint("main-", i), func(c *fabric.Config) { c.Lease = time.Minute })
			started := time.Now()
			_ = electionWithPriority(t, node, 10, true).Lead(within(t, time.Hour), func(context.Context, *election.Term) error {
				waits = append(waits, time.Since(started).Round(10*time.Second)/time.Second)
				time.Sleep(works)
				return errors.New("exit code 1")
			})
			leave(t, node)
		}
		stop()
		if want := []time.Duration{0, 10, 20, 40, 0, 10}; !slices.Equal(waits, want) {
			t.Errorf("the preferred host waited %d seconds, want %d", waits, want)
		}
	})
}
