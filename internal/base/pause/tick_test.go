package pause

import (
	"math/rand/v2"
	"testing"
	"time"
)

// TestUntilTick: a wait ends on the last possible tick, and never takes longer than allowed.
func TestUntilTick(t *testing.T) {
	for range 10_000 {
		now := time.Now().Add(rand.N(time.Hour))
		d, every := 1+rand.N(3*time.Second), 1+rand.N(time.Second)
		left := UntilTick(now, d, every)
		end := now.Round(0).Add(left)
		switch tick := end.Truncate(every).Equal(end); {
		case left <= 0 || left > d:
			t.Fatalf("UntilTick(%v, %v, %v) = %v, is not from 0 to %v", now, d, every, left, d)
		case tick && d-left >= every:
			t.Fatalf("UntilTick(%v, %v, %v) = %v: there is a later tick", now, d, every, left)
		case !tick && (left != d || d > every):
			t.Fatalf("UntilTick(%v, %v, %v) = %v: that is no tick", now, d, every, left)
		}
	}
}

// TestUntilTickAgrees: processes that share a clock wait until the same moment.
func TestUntilTickAgrees(t *testing.T) {
	begin := time.Date(2026, 1, 1, 0, 0, 0, 1, time.UTC)
	ends := map[time.Time]int{}
	for i := range 100 {
		now := begin.Add(time.Duration(i) * 997 * time.Microsecond)
		ends[now.Add(UntilTick(now, 1500*time.Millisecond, 100*time.Millisecond))]++
	}
	if len(ends) != 1 {
		t.Errorf("a hundred that begin within 0.1 s end at %d moments", len(ends))
	}
}
