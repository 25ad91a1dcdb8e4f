package roster

import "time"

// A crowd makes a window longer. For each crowdStep members that came in it, both its times are taken once
// more, but at most crowdMost times in all. A member that comes with many others is probably not the last
// one, and each view costs work at every member.
const (
	burstSize      = 16
	maxBurstFactor = 3
)

// maxUndelayedMembers is the largest number of members that do not wait for further ones, in a roster without a plan. Tests
// and demos start that many members, one after another or at the same time, and a view of them costs hardly
// any work.
const maxUndelayedMembers = 3

// ExpectedJoinDelay is how long a process that a census knows a little about will probably take to become a member.
const ExpectedJoinDelay = time.Second

// A debounce is the time from the first change that is not in a view until the next view. It has no clock:
// the caller says what time it is.
type debounce struct {
	quiet       time.Duration // how long nothing must change before the window closes
	ceiling     time.Duration // the longest time that the window is open
	opened      time.Time
	changed     time.Time // when the last change came
	afterIdle   bool      // nothing had changed for long before, so a tenth of quiet is enough, unless there is a crowd
	followUp    bool      // the changes only continue what a view has begun, so a tenth of quiet is enough
	small       bool      // there are only few members, with those that come, so a tenth of quiet is enough
	burstFactor int       // the factor for both times; 1 if there is no crowd
	expectedBy  time.Time // quiet does not close the window before this time, because more of a crowd will come
}

// deadline returns when the window closes if nothing changes until then.
func (d *debounce) deadline() time.Time {
	times := time.Duration(d.burstFactor)
	end, last := d.changed.Add(times*d.quiet), d.opened.Add(times*d.ceiling)
	if d.followUp || d.small || d.afterIdle && d.burstFactor == 1 {
		end = d.changed.Add(d.quiet / 10)
	} else if end.Before(d.expectedBy) {
		end = d.expectedBy
	}
	if last.Before(end) {
		return last
	}
	return end
}

// adaptToJoins takes in which members have come since the view before, and which will probably still come. If a
// member is gone, there is no crowd, because that news must not wait for those that come.
func (d *debounce) adaptToJoins(before *View, c *Membership) {
	d.small, d.burstFactor, d.expectedBy = false, 1, time.Time{}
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
