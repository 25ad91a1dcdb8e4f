package fabric

import (
	"sync"
	"testing"
	"testing/synctest"
	"time"
)

// An event that occurs all the time is acted on once a second, and once more after its last occurrence.
func TestThrottleRunsOnceASecond(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var s throttle
		var mu sync.Mutex // guards calls
		var calls []int
		for i := range 2500 {
			s.do(func() {
				mu.Lock()
				defer mu.Unlock()
				calls = append(calls, i)
			})
			time.Sleep(time.Millisecond)
		}
		time.Sleep(time.Minute)
		synctest.Wait()
		if len(calls) != 4 || calls[0] != 0 || calls[3] != 2499 {
			t.Errorf("called with %v, want the first, one each second, and the last", calls)
		}
		s.do(func() { calls = nil })
		if calls != nil {
			t.Error("not called at once after a pause")
		}
	})
}
