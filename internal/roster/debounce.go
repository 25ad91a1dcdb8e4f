package roster

import "time"

// A crowd makes a window longer. For each crowdStep members that came in it, both its times are taken once
// more, but at most crowdMost times in all. A member that comes with many others is probably not the last
// one, and each view costs work at every member.
const (
	crowdStep = 16
	crowdMost = 3
)

// few is the largest number of members that do not wait for further ones, in a roster without a plan. Tests
// and demos start that many members, one after another or at the same time, and a view of them costs hardly
// any work.
const few = 3

// Soon is how long a process that a census knows a little about will probably take to become a member.
const Soon = time.Second

// A window is the time from the first change that is not in a view until the next view. It has no clock:
// the caller says what time it is.
type window struct {
	quiet   time.Duration // how long nothing must change before the window closes
	ceiling time.Duration // the longest time that the window is open
	opened  time.Time
	changed time.Time // when the last change came
	calm    bool      // nothing had changed for long before, so a tenth of quiet is enough, unless there is a crowd
	soon    bool      // the changes only continue what a view has begun, so a tenth of quiet is enough
	few     bool      // there are only few members, with those that come, so a tenth of quiet is enough
	crowd   int       // the factor for both times; 1 if there is no crowd
	until   time.Time // quiet does not close the window before this time, because more of a crowd will come
}

// end returns when the window closes if nothing changes until then.
func (w *window) end() time.Time {
	times := time.Duration(w.crowd)
	end, last := w.changed.Add(times*w.quiet), w.opened.Add(times*w.ceiling)
	if w.soon || w.few || w.calm && w.crowd == 1 {
		end = w.changed.Add(w.quiet / 10)
	} else if end.Before(w.until) {
		end = w.until
	}
	if last.Before(end) {
		return last
	}
	return end
}

// wait takes in which members have come since the view before, and which will probably still come. If a
// member is gone, there is no crowd, because that news must not wait for those that come.
func (w *window) wait(before *View, c *Count) {
	w.few, w.crowd, w.until = false, 1, time.Time{}
	all := len(c.Members) + c.Coming
	came := all - len(before.Members)
	if came < crowdStep && (all > few || c.Plan != nil) {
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
	if came < crowdStep {
		w.few = true
		return
	}
	w.crowd = min(1+came/crowdStep, crowdMost)
	if c.Coming >= crowdStep {
		w.until = c.Until
	}
}
