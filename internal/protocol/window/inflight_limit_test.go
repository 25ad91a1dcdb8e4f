package window

import (
	"testing"
	"time"
)

// The test sends as much as the limit allows over a path with a given rate and round trip. The path must be fully used, and its
// queue short.
func TestInflightLimit(t *testing.T) {
	const size = 32 << 10
	for _, c := range []struct {
		rate       float64 // bytes a second
		trip, most time.Duration
	}{
		{500e3, time.Millisecond, 600 * time.Millisecond},
		{2e6, time.Millisecond, 300 * time.Millisecond},
		{2e6, 300 * time.Millisecond, 900 * time.Millisecond},
		{10e6, 600 * time.Millisecond, maxFlightTime},
		{1e9, 100 * time.Microsecond, queueAllowance},
	} {
		var f InflightLimit
		var now, free time.Time // free: when the path has carried all that was sent
		var acks []time.Time
		var longest time.Duration
		each := time.Duration(size / c.rate * 1e9)
		const messages = 20_000
		for range messages {
			for f.HasRoom() {
				f.Sent(size, func() time.Time { return now })
				free = free.Add(max(now.Sub(free), 0) + each)
				acks = append(acks, free.Add(c.trip))
				longest = max(longest, free.Add(c.trip).Sub(now))
			}
			now, acks = acks[0], acks[1:]
			f.HandleAck(size, now)
		}
		if took := now.Sub(time.Time{}); longest > c.most || took > messages*each*11/10 {
			t.Errorf("%.0f bytes a second, round trip %v: a message took %v and all %v, want %v and %v",
				c.rate, c.trip, longest, took, c.most, messages*each)
		}
	}
}

func TestCeilingFollowsTheReceiver(t *testing.T) {
	const mib = 1 << 20
	var l InflightLimit
	check := func(when string, want uint64) {
		t.Helper()
		if got := l.Ceiling(); got != want {
			t.Errorf("%s, the ceiling is %d, want %d", when, got, want)
		}
	}
	l.Sent(4*mib, time.Now)
	check("at first", maxInflight)
	l.Refused()
	check("after a refusal", 2*mib)
	for range 30 {
		l.Refused()
	}
	check("after many refusals", ackThreshold)

	l.HandleAck(4*mib, time.Now())
	check("after an ack", ackThreshold/2+2*mib)
	l.Sent(mib, time.Now)
	l.Refused()
	check("after a refusal by a receiver that has accepted much", 2*mib)
}
