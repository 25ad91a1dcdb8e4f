package fabric

import (
	"testing"
	"testing/synctest"
	"time"
)

// A message is dropped if its sender's deadline comes before a handler can finish, but only if the message has already waited
// for most of that time.
func TestDropsRequestThatCannotFinishInTime(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var p latencyEstimate
		from := func(wait time.Duration) *Message {
			m := new(Message)
			m.setReplyState("", &replyState{senderDeadline: newSenderDeadline(uint64(wait.Milliseconds()))})
			return m
		}
		for range 100 {
			began, late := p.tooLate(from(time.Second))
			if late {
				t.Fatal("a new message is late")
			}
			time.Sleep(100 * time.Millisecond)
			p.record(began)
		}
		for _, c := range []struct {
			wait, waited time.Duration
			late         bool
		}{
			{time.Second, 850 * time.Millisecond, false},
			{time.Second, 950 * time.Millisecond, true},
			{time.Second, time.Second, true},
			{50 * time.Millisecond, 0, false}, // it may be an easy one
			{50 * time.Millisecond, 30 * time.Millisecond, true},
		} {
			m := from(c.wait)
			time.Sleep(c.waited)
			if _, late := p.tooLate(m); late != c.late {
				t.Errorf("its sender waits %v, %v have passed: late %v", c.wait, c.waited, late)
			}
		}
		p.record(time.Now().Add(-time.Minute)) // it says nothing about the others
		if usual := p.upperBound(); usual > 300*time.Millisecond {
			t.Errorf("after one that took a minute, %v are usual", usual)
		}
		if began, late := p.tooLate(new(Message)); late || !began.IsZero() {
			t.Error("a message is late that nobody waits for")
		}
	})
}
