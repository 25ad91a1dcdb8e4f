package publish

import (
	"testing"
	"time"
)

// TestSilence: a link asks after 200 ms, and less and less often. The receiver is in doubt once after each question
// but the first, and each time the server knows no receiver. It is silent when that lasts.
func TestSilence(t *testing.T) {
	s := newProbeTimer(now)
	var asked []time.Duration
	before := false
	for after := time.Duration(0); after < 10*time.Second; after += 50 * time.Millisecond {
		ask, suspect, why := s.check(now.Add(after))
		if ask {
			asked = append(asked, after)
		}
		if want := before && len(asked) >= 2; suspect != want {
			t.Errorf("after %v and %d questions: doubtful %v", after, len(asked), suspect)
		}
		before = ask
		if why.TimedOut {
			t.Errorf("silent after %v, though a receiver is there", after)
		}
	}
	want := []time.Duration{200, 600, 1400, 3000, 5000, 7000, 9000}
	if len(asked) != len(want) {
		t.Fatalf("asked after %v", asked)
	}
	for i := range want {
		if asked[i] != want[i]*time.Millisecond {
			t.Errorf("asked after %v, want %v ms", asked, want)
		}
	}
	s.handleBounce()
	if _, suspect, why := s.check(now.Add(unreachableTimeout)); !suspect || why.TimedOut {
		t.Errorf("nobody receives: doubtful %v, silent %v after %v", suspect, why.TimedOut, why.SilentFor)
	}
	s.handleBounce()
	if _, _, why := s.check(now.Add(unreachableTimeout + time.Second)); !why.TimedOut {
		t.Errorf("not silent after %v", why.SilentFor)
	}
	expired := now.Add(time.Minute)
	if s.handleAck(expired, false); s.probes != 0 || s.interval != maxProbeInterval {
		t.Errorf("a state without progress: %+v", s)
	}
	if s.handleAck(expired, true); s != newProbeTimer(expired) {
		t.Errorf("a state with progress: %+v", s)
	}
}
