package roster

import (
	"maps"
	"slices"
	"strings"
	"time"
)

// A Sign is a hint that a process has ended, but no proof. The zero Sign is no hint: only the lease
// decides.
type Sign uint8

const (
	// Closed: the process's connection was closed from its side. The kernel does that when a process ends.
	Closed Sign = iota + 1
	// Dropped: the server has closed the connection, so the process may well be alive.
	Dropped
	// Unheard: the server found no receiver for a message to the process.
	Unheard
	signs
)

// String returns the sign for a log.
func (s Sign) String() string {
	return map[Sign]string{Closed: "connection closed", Dropped: "connection dropped by the server", Unheard: "no receiver"}[s]
}

// A finding is the result of asking the server for a process.
type finding uint8

const (
	unclear  finding = iota // the server could not be asked
	nobody                  // nobody receives messages to the process
	somebody                // somebody receives them
)

// ladder says when to ask for a process after a sign: once after first, and again after second. With
// Closed, the second time is 100 ms after the sign. By then, a process that is alive may have connected
// again.
var ladder = [signs]struct{ first, second time.Duration }{
	Closed:  {20 * time.Millisecond, 80 * time.Millisecond},
	Dropped: {20 * time.Millisecond, 2 * time.Second},
	Unheard: {0, 250 * time.Millisecond},
}

const (
	// If there are signs about more than brakeCount members, and about more than one in brakeShare, within
	// brakeTime, then the cause is not with these members.
	brakeTime  = time.Second
	brakeCount = 3
	brakeShare = 10
	// After a member was found, signs about it are ignored for trustRefuted. After a member was wrongly
	// held to have failed, they are ignored for trustWronged.
	trustRefuted = time.Second
	trustWronged = time.Minute
	// reconnecting is how long other nodes may take to connect again after this one has.
	reconnecting = 2 * time.Second
)

// An incarnation is one life of a PID.
type incarnation struct {
	pid string
	inc uint64
}

// doubts decides which members a coordinator treats as failed before their lease has run out. It does no
// I/O and has no clock. It is told what was seen and when, and says for which members to ask the server.
//
//	            sign                nobody               nobody
//	trusted ----------> in doubt ----------> suspected ----------> failed
//	   ^  ^                 |                |   |  ^                 |
//	   |  |     somebody,   |    somebody    |   |  | the brake,      | renewed
//	   |  +---- unclear ----+----------------+   |  | unclear         | and somebody,
//	   |                                         v  |                 | or twice
//	   +-------------------- renewed ------ left to its lease         |
//	   +--------------------------------------------------------------+
//
// If the records say that an incarnation is over, it is forgotten, whatever its state is.
type doubts struct {
	of map[incarnation]*doubt
	// recent has the time of the first sign about each incarnation within the last second.
	recent map[incarnation]time.Time
	// shy: signs before this time are ignored.
	shy time.Time
}

type doubtState uint8

const (
	trusted doubtState = iota
	inDoubt
	suspected
	toLease
	failed
)

// A doubt is the state of one incarnation.
type doubt struct {
	state doubtState
	sign  Sign
	next  time.Time // when to ask; zero while a question is under way, and if none is due
	late  bool      // for failed: the incarnation has renewed its lease once since then
	again bool      // for in doubt: the incarnation was found, but the server may not be up to date
	until time.Time // for trusted: signs before this time are ignored
}

func newDoubts() *doubts {
	return &doubts{of: map[incarnation]*doubt{}, recent: map[incarnation]time.Time{}}
}

// see takes in a sign about an incarnation. members is the number of members.
func (d *doubts) see(now time.Time, id incarnation, s Sign, members int) {
	if s == 0 || s >= signs {
		return
	}
	if x := d.of[id]; x != nil && (x.state != trusted || now.Before(x.until)) {
		return
	}
	maps.DeleteFunc(d.recent, func(_ incarnation, at time.Time) bool { return now.Sub(at) > brakeTime })
	if _, known := d.recent[id]; !known {
		d.recent[id] = now
		if len(d.recent) > max(brakeCount, members/brakeShare) {
			d.hold(now, brakeTime)
		}
	}
	if now.Before(d.shy) {
		return
	}
	d.of[id] = &doubt{state: inDoubt, sign: s, next: now.Add(ladder[s].first)}
}

// hold ignores signs for some time. Incarnations in doubt are left to their leases.
func (d *doubts) hold(now time.Time, span time.Duration) {
	if until := now.Add(span); until.After(d.shy) {
		d.shy = until
	}
	for id, x := range d.of {
		switch x.state {
		case inDoubt:
			delete(d.of, id)
		case suspected:
			x.state, x.next = toLease, time.Time{}
		}
	}
}

// due returns for which incarnations to ask now, in the order of the PIDs, and when to call it again. next
// is zero if there is nothing to ask later.
func (d *doubts) due(now time.Time) (ask []incarnation, next time.Time) {
	for id, x := range d.of {
		switch {
		case x.state == trusted && !now.Before(x.until):
			delete(d.of, id)
		case x.next.IsZero():
		case !now.Before(x.next):
			x.next = time.Time{}
			ask = append(ask, id)
		case next.IsZero() || x.next.Before(next):
			next = x.next
		}
	}
	slices.SortFunc(ask, func(a, b incarnation) int { return strings.Compare(a.pid, b.pid) })
	return ask, next
}

// found takes in the result of asking. It reports whether an incarnation is suspected, failed or cleared
// because of it.
func (d *doubts) found(now time.Time, id incarnation, f finding) (changed bool) {
	x := d.of[id]
	if x == nil || x.state == trusted || x.state == toLease || !x.next.IsZero() {
		return false // the incarnation is over, or was held back in the meantime
	}
	was := x.state
	switch {
	case was == failed && f == somebody:
		*x = doubt{until: now.Add(trustWronged)}
		return true
	case was == failed:
		return false
	case f == somebody && was == inDoubt && x.sign != Unheard && !x.again:
		// The server reports the end of a connection before it has forgotten the connection's
		// subscriptions.
		x.again, x.next = true, now.Add(ladder[x.sign].second)
	case f == somebody:
		*x = doubt{until: now.Add(trustRefuted)}
	case f == unclear && was == inDoubt:
		delete(d.of, id)
	case f == unclear:
		x.state = toLease
	case was == inDoubt:
		x.state, x.next = suspected, now.Add(ladder[x.sign].second)
		return true
	default:
		x.state = failed
	}
	return was == suspected && x.state != toLease
}

// renewed takes in a renewal, and reports whether it clears the incarnation. The process may have ended
// while this renewal was under way. So if the server is being asked, its answer decides. An incarnation
// that has failed is asked for again, or has to renew its lease twice.
func (d *doubts) renewed(now time.Time, id incarnation) (changed bool) {
	x := d.of[id]
	switch {
	case x == nil:
	case x.state == toLease:
		*x = doubt{until: now.Add(trustRefuted)}
		return true
	case x.state == failed && x.late:
		*x = doubt{until: now.Add(trustWronged)}
		return true
	case x.state == failed:
		x.late, x.next = true, now
	}
	return false
}

// adopt takes over from the last coordinator that an incarnation has failed.
func (d *doubts) adopt(id incarnation, s Sign) { d.of[id] = &doubt{state: failed, sign: s} }

// forget is called when the records say who has the PID. inc is 0 if nobody has.
func (d *doubts) forget(pid string, inc uint64) {
	for id := range d.of {
		if id.pid == pid && id.inc != inc {
			delete(d.of, id)
		}
	}
}

// failed returns the sign by which an incarnation counts as failed, or 0 if it does not.
func (d *doubts) failed(id incarnation) Sign {
	if x := d.of[id]; x != nil && x.state == failed {
		return x.sign
	}
	return 0
}

// suspects returns the incarnations that are suspected, or were suspected and then left to their leases.
func (d *doubts) suspects() map[string]uint64 {
	var all map[string]uint64
	for id, x := range d.of {
		if x.state == suspected || x.state == toLease {
			if all == nil {
				all = map[string]uint64{}
			}
			all[id.pid] = id.inc
		}
	}
	return all
}
