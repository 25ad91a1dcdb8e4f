package pause

import (
	"math"
	"testing"
	"time"
)

func TestExponential(t *testing.T) {
	for _, tt := range []struct {
		first, limit time.Duration
		attempt      int
		want         time.Duration
	}{
		{time.Second, time.Minute, -1, time.Second},
		{time.Second, time.Minute, 0, time.Second},
		{time.Second, time.Minute, 5, 32 * time.Second},
		{time.Second, time.Minute, 6, time.Minute},
		{time.Second, time.Minute, math.MaxInt, time.Minute},
		{time.Second, math.MaxInt64, 40, math.MaxInt64},
		{time.Minute, time.Second, 0, time.Second},
	} {
		if got := Exponential(tt.first, tt.limit, tt.attempt); got != tt.want {
			t.Errorf("Exponential(%v, %v, %d) = %v, want %v", tt.first, tt.limit, tt.attempt, got, tt.want)
		}
	}
}

func TestBackoffDelay(t *testing.T) {
	for attempt, ms := range []time.Duration{25, 50, 100, 200, 200} {
		shortest := ms * time.Millisecond
		for range 100 {
			if got := BackoffDelay(attempt); got < shortest || got >= shortest*5/4 {
				t.Fatalf("BackoffDelay(%d) = %v, want %v plus less than a quarter", attempt, got, shortest)
			}
		}
	}
}
