package fabric

import (
	"testing"
	"testing/synctest"
	"time"
)

// TestPace: a message is dropped if its sender stops waiting before a handler can be done, but only if the
// message has waited for most of that time already.
func TestPace(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var p pace
		from := func(wait time.Duration) *Message {
			m := new(Message)
			m.ask("", &asked{expiry: expiryOf(uint64(wait.Milliseconds()))})
			return m
		}
		for range 100 {
			began, late := p.late(from(time.Second))
			if late {
				t.Fatal("a new message is late")
			}
			time.Sleep(100 * time.Millisecond)
			p.note(began)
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
			if _, late := p.late(m); late != c.late {
				t.Errorf("its sender waits %v, %v have passed: late %v", c.wait, c.waited, late)
			}
		}
		p.note(time.Now().Add(-time.Minute)) // it says nothing about the others
		if usual := p.usual(); usual > 300*time.Millisecond {
			t.Errorf("after one that took a minute, %v are usual", usual)
		}
		if began, late := p.late(new(Message)); late || !began.IsZero() {
			t.Error("a message is late that nobody waits for")
		}
	})
}
