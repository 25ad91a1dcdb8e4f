package wake

import (
	"runtime"
	"sync"
	"testing"
	"testing/synctest"
	"time"
)

// A lost wake-up would leave a goroutine asleep, which synctest reports as a deadlock.
func TestUnfairLockHasOneHolder(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const goroutines, rounds = 8, 500
		lock, count := NewUnfairLock(), 0

		var wg sync.WaitGroup
		for range goroutines {
			wg.Go(func() {
				for range rounds {
					lock.Lock()
					before := count
					runtime.Gosched() // a second holder would now overwrite this increment
					count = before + 1
					lock.Unlock()
				}
			})
		}
		wg.Wait()

		if want := goroutines * rounds; count != want {
			t.Errorf("counted %d increments, want %d", count, want)
		}
	})
}

// With a sync.Mutex, this test would hang.
func TestUnfairLockLetsFakeTimeAdvance(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		lock, began := NewUnfairLock(), time.Now()
		lock.Lock()
		time.AfterFunc(time.Hour, lock.Unlock)

		lock.Lock()

		if got := time.Since(began); got != time.Hour {
			t.Errorf("got the lock after %v, want %v", got, time.Hour)
		}
	})
}

// With one processor, a woken sleeper runs only if the running goroutine gives way.
func TestUnfairLockIsOvertakenOnlyBriefly(t *testing.T) {
	defer runtime.GOMAXPROCS(runtime.GOMAXPROCS(1))
	lock, sleeperHasRun := NewUnfairLock(), false
	hasSleeper := func() bool {
		lock.mu.Lock()
		defer lock.mu.Unlock()
		return lock.sleepers > 0
	}

	lock.Lock()
	var wg sync.WaitGroup
	defer wg.Wait()
	wg.Go(func() {
		lock.Lock()
		defer lock.Unlock()
		sleeperHasRun = true
	})
	for !hasSleeper() {
		runtime.Gosched()
	}
	lock.Unlock()

	for began := time.Now(); time.Since(began) <= 2*maxOvertakeTime; {
		continue // a handler that computes
	}
	lock.Lock()
	defer lock.Unlock()
	if !sleeperHasRun {
		t.Error("the running goroutine has overtaken a sleeper that was woken long ago")
	}
}
