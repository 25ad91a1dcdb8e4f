package lock

import (
	"sync"
	"testing"
	"testing/synctest"
	"time"
)

// An election delays all requests in flight, which is no reason for a pause. A request that is slow
// although it is the only one is a reason.
func TestThrottleCoolsDownOnlyAfterALoneRequest(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		th := newThrottle()
		request := func(d time.Duration) (waited time.Duration) {
			began := time.Now()
			_ = th.do(t.Context(), func() error { time.Sleep(d); return nil })
			return time.Since(began) - d
		}
		request(time.Millisecond)

		var wg sync.WaitGroup
		for range initialInFlight {
			wg.Go(func() { request(time.Second) })
		}
		wg.Wait()
		if got := request(time.Second); got != 0 {
			t.Errorf("after an election, the next request waited %v, want 0", got)
		}
		if got := request(time.Millisecond); got != maxCooldown {
			t.Errorf("after a slow request alone, the next waited %v, want %v", got, maxCooldown)
		}
	})
}
