package cli

import (
	"testing"
	"testing/synctest"
	"time"
)

func TestAbortKillsConcurrently(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var a App
		for range 10 {
			a.OnAbort(func() { time.Sleep(time.Second) })
		}

		began := time.Now()
		a.Abort()
		if got := time.Since(began); got != time.Second {
			t.Errorf("ten kills of 1s each take %v, want 1s", got)
		}
	})
}
