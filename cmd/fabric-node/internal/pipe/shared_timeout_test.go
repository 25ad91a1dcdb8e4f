package pipe

import (
	"testing"
	"testing/synctest"
	"time"
)

func TestSharedTimeoutIsNeverShortAndHardlyLonger(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		shared := sharedTimeout{parent: t.Context()}
		for _, timeout := range []time.Duration{time.Millisecond, 5 * time.Second, time.Hour, time.Second} {
			longest := timeout + min(timeout/100, time.Millisecond)
			for range 20 {
				d := shared.acquire(timeout)
				deadline, _ := d.ctx.Deadline()
				if got := time.Until(deadline); got < timeout || got > longest {
					t.Errorf("got a timeout of %v, want %v to %v", got, timeout, longest)
				}
				if err := d.ctx.Err(); err != nil {
					t.Errorf("a new command with a timeout of %v has the error %v", timeout, err)
				}
				shared.release(d)
				time.Sleep(130 * time.Microsecond)
			}
		}
	})
}

// A context that only ended at its deadline would stay in memory for as long as "timeout_ms" says.
func TestSharedTimeoutEndsWithItsLastCommand(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		shared := sharedTimeout{parent: t.Context()}
		first, second := shared.acquire(time.Hour), shared.acquire(time.Hour)
		if first != second {
			t.Fatal("two commands that begin together have different contexts")
		}
		time.Sleep(time.Second)
		shared.release(shared.acquire(time.Hour))

		shared.release(first)
		if err := second.ctx.Err(); err != nil {
			t.Errorf("got %v while the second command runs, want a live context", err)
		}

		shared.release(second)
		if second.ctx.Err() == nil {
			t.Error("the context is live after its last command")
		}
	})
}
