package roster

import "time"

// A burst of joins lengthens the debounce, because more members are probably about to join, and each view
// costs work at every member. The quiet time and the ceiling grow by their original length for every
// burstSize joins, up to a factor of maxBurstFactor.
const (
	burstSize      = 16
	maxBurstFactor = 3
)

// maxUndelayedMembers is the size up to which a roster without a plan does not wait for further joins.
// Tests and demos start this few members and want them quickly, and such a view costs hardly any work.
const maxUndelayedMembers = 3

// ExpectedJoinDelay is how long a process that has begun to join will probably take to become a member.
const ExpectedJoinDelay = time.Second

// A debounce decides when pending changes become a view. It reads no clock: the caller sets the times.
type debounce struct {
	quiet       time.Duration // the view is written when nothing has changed for this long
	ceiling     time.Duration // or this long after the first change
	opened      time.Time
	changed     time.Time // when the last change came
	afterIdle   bool      // the roster was idle before, so a tenth of quiet is enough, except in a burst
	followUp    bool      // the changes continue a handover, so a tenth of quiet is enough
	small       bool      // the roster is small, even with the expected members, so a tenth of quiet is enough
	burstFactor int       // multiplies quiet and ceiling; 1 outside a burst
	expectedBy  time.Time // the rest of a burst is expected by then, so quiet does not end the wait earlier
}

// deadline returns when to write the view if nothing else changes.
func (d *debounce) deadline() time.Time {
	times := time.Duration(d.burstFactor)
	end, last := d.changed.Add(times*d.quiet), d.opened.Add(times*d.ceiling)
	loneChange := d.afterIdle && d.burstFactor == 1 // in a burst, more joins are about to follow
	if d.followUp || d.small || loneChange {
		end = d.changed.Add(d.quiet / 10)
	} else if end.Before(d.expectedBy) {
		end = d.expectedBy
	}
	if last.Before(end) {
		return last
	}
	return end
}

// adaptToJoins adjusts the wait to the members that have joined since the view before, and those that are
// expected. If any member has gone, the wait is not lengthened, because a departure must not wait for
// joins.
func (d *debounce) adaptToJoins(before *View, c *Membership) {
	d.small = false
	d.burstFactor = 1
	d.expectedBy = time.Time{}
	all := len(c.Members) + c.Expected
	came := all - len(before.Members)
	if came < burstSize && (all > maxUndelayedMembers || c.Plan != nil) {
		return
	}
	stayed := 0
	for _, m := range c.Members {
		if o, ok := before.Find(m.PID); ok && o.Inc == m.Inc {
			stayed++
		}
	}
	if stayed < len(before.Members) {
		return
	}
	if came < burstSize {
		d.small = true
		return
	}
	d.burstFactor = min(1+came/burstSize, maxBurstFactor)
	if c.Expected >= burstSize {
		d.expectedBy = c.ExpectedBy
	}
}
