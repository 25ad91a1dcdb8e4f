package call

import (
	"context"
	"testing"
	"testing/synctest"
	"time"
)

// TestExtend: a lost request waits for the large answers that were asked for in its time, and not for later ones.
func TestExtend(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const limit = 5 * time.Second
		table, began := NewTable(), time.Now()
		defer table.Close()
		ended := make(chan time.Duration, 2) // has room for both
		for _, from := range []string{"b", "c"} {
			go func() {
				if _, err := table.Await(t.Context(), table.Open(1, from, ""), limit); err != context.DeadlineExceeded {
					t.Errorf("Await = %v, want DeadlineExceeded", err)
				}
				ended <- time.Since(began)
			}()
		}
		for range 10 { // b sends one answer after the other, each for 8 s
			c := table.Open(2, "b", "")
			go func() { _, _ = table.Await(t.Context(), c, limit) }()
			for range 8 {
				time.Sleep(time.Second)
				table.Extend(c.Secret, limit)
			}
			if !table.Take(c) {
				t.Fatal("a call has ended while its answer came")
			}
			c.Answer <- Answer{}
		}
		if other, same := <-ended, <-ended; other != limit || same != 8*time.Second+limit {
			t.Errorf("the lost requests to c and b ended after %v and %v, want %v and 8 s more", other, same, limit)
		}
	})
}
