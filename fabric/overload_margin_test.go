package fabric

import (
	"testing"
	"time"
)

func TestWhenTheOverloadMarginApplies(t *testing.T) {
	const ms, s = time.Millisecond, time.Second
	// In a phase, a request with these times reaches the front of the queue every 10 ms.
	type phase struct{ length, spare, timeout time.Duration }
	overload := phase{length: 2 * s, spare: -ms, timeout: s}
	burst := phase{length: 900 * ms, spare: -ms, timeout: s}
	stall := phase{length: 2 * s, spare: -200 * ms, timeout: s}
	calm := phase{length: s, spare: 400 * ms, timeout: s}
	longQueue := phase{length: 6 * s, spare: 50 * ms, timeout: s}
	impatient := phase{length: 2 * s, spare: -ms, timeout: 300 * ms}
	patient := phase{length: 20 * s, spare: -ms, timeout: 10 * s}

	for _, tc := range []struct {
		name           string
		before         []phase
		spare, timeout time.Duration
		admitted       bool
	}{
		{"no overload", nil, ms, s, true},
		{"late without an overload", nil, 0, s, false},
		{"inside the margin", []phase{overload}, 120 * ms, s, false},
		{"outside the margin", []phase{overload}, 130 * ms, s, true},
		{"inside the largest margin", []phase{patient}, 490 * ms, 10 * s, false},
		{"outside the largest margin", []phase{patient}, 510 * ms, 10 * s, true},
		{"two bursts", []phase{burst, calm, burst}, ms, s, true},
		{"a stall", []phase{stall}, ms, s, true},
		{"after an overload", []phase{overload, calm}, ms, s, true},
		{"its own rejections continue it", []phase{overload, longQueue}, ms, s, false},
		{"it expires", []phase{overload, longQueue, longQueue}, ms, s, true},
		{"it returns at once", []phase{overload, longQueue, {4500 * ms, ms, s}, {ms, 0, s}}, ms, s, false},
		{"a shorter timeout", []phase{overload}, ms, 300 * ms, false},
		{"a longer timeout", []phase{impatient}, ms, s, true},
		{"both timeouts were late", []phase{overload, impatient}, ms, s, false},
		{"a new overload forgets the timeout", []phase{overload, calm, impatient}, ms, s, true},
	} {
		var margin overloadMargin
		now := time.Now()
		for _, p := range tc.before {
			for end := now.Add(p.length); now.Before(end); now = now.Add(10 * ms) {
				margin.admit(now, p.spare, p.timeout)
			}
		}
		if got := margin.admit(now, tc.spare, tc.timeout); got != tc.admitted {
			t.Errorf("%s: admit with %v of %v to spare = %t, want %t", tc.name, tc.spare, tc.timeout, got, tc.admitted)
		}
	}
}
