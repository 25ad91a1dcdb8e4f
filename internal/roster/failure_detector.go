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
	numSigns
)

// String returns the sign for a log.
func (s Sign) String() string {
	return map[Sign]string{Closed: "connection closed", Dropped: "connection dropped by the server", Unheard: "no receiver"}[s]
}

// A probeResult is the result of asking the server for a process.
type probeResult uint8

const (
	probeFailed  probeResult = iota // the server could not be asked
	noResponder                     // nobody receives messages to the process
	hasResponder                    // somebody receives them
)

// probeDelays says when to ask for a process after a sign: once after first, and again after second. With
// Closed, the second time is 100 ms after the sign. By then, a process that is alive may have connected
// again.
var probeDelays = [numSigns]struct{ first, second time.Duration }{
	Closed:  {20 * time.Millisecond, 80 * time.Millisecond},
	Dropped: {20 * time.Millisecond, 2 * time.Second},
	Unheard: {0, 250 * time.Millisecond},
}

const (
	// If there are signs about more than brakeCount members, and about more than one in brakeShare, within
	// brakeTime, then the cause is not with these members.
	massFailureWindow  = time.Second
	massFailureCount   = 3
	massFailureDivisor = 10
	// After a member was found, signs about it are ignored for trustRefuted. After a member was wrongly
	// held to have failed, they are ignored for trustWronged.
	ignoreAfterRefuted      = time.Second
	ignoreAfterFalseFailure = time.Minute
	// reconnectGrace is how long other nodes may take to connect again after this one has.
	reconnectGrace = 2 * time.Second
)

// An incarnation is one life of a PID.
type incarnation struct {
	pid string
	inc uint64
}

// failureDetector decides which members a coordinator treats as failed before their lease has run out. It does no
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
type failureDetector struct {
	suspicions map[incarnation]*suspicion
	// recent has the time of the first sign about each incarnation within the last second.
	recent map[incarnation]time.Time
	// shy: signs before this time are ignored.
	ignoreUntil time.Time
}

type suspicionState uint8

const (
	trusted suspicionState = iota
	reported
	suspected
	leftToLease
	failed
)

// A suspicion is the state of one incarnation.
type suspicion struct {
	state       suspicionState
	sign        Sign
	probeAt     time.Time // when to ask; zero while a question is under way, and if none is due
	renewedOnce bool      // for failed: the incarnation has renewed its lease once since then
	reprobing   bool      // for in doubt: the incarnation was found, but the server may not be up to date
	ignoreUntil time.Time // for trusted: signs before this time are ignored
}

func newFailureDetector() *failureDetector {
	return &failureDetector{suspicions: map[incarnation]*suspicion{}, recent: map[incarnation]time.Time{}}
}

// observeSign takes in a sign about an incarnation. members is the number of members.
func (d *failureDetector) observeSign(now time.Time, id incarnation, s Sign, members int) {
	if s == 0 || s >= numSigns {
		return
	}
	if x := d.suspicions[id]; x != nil && (x.state != trusted || now.Before(x.ignoreUntil)) {
		return
	}
	maps.DeleteFunc(d.recent, func(_ incarnation, at time.Time) bool { return now.Sub(at) > massFailureWindow })
	if _, known := d.recent[id]; !known {
		d.recent[id] = now
		if len(d.recent) > max(massFailureCount, members/massFailureDivisor) {
			d.ignoreSigns(now, massFailureWindow)
		}
	}
	if now.Before(d.ignoreUntil) {
		return
	}
	d.suspicions[id] = &suspicion{state: reported, sign: s, probeAt: now.Add(probeDelays[s].first)}
}

// ignoreSigns ignores signs for some time. Incarnations in doubt are left to their leases.
func (d *failureDetector) ignoreSigns(now time.Time, span time.Duration) {
	if until := now.Add(span); until.After(d.ignoreUntil) {
		d.ignoreUntil = until
	}
	for id, x := range d.suspicions {
		switch x.state {
		case reported:
			delete(d.suspicions, id)
		case suspected:
			x.state, x.probeAt = leftToLease, time.Time{}
		}
	}
}

// dueProbes returns for which incarnations to ask now, in the order of the PIDs, and when to call it again. next
// is zero if there is nothing to ask later.
func (d *failureDetector) dueProbes(now time.Time) (ask []incarnation, next time.Time) {
	for id, x := range d.suspicions {
		switch {
		case x.state == trusted && !now.Before(x.ignoreUntil):
			delete(d.suspicions, id)
		case x.probeAt.IsZero():
		case !now.Before(x.probeAt):
			x.probeAt = time.Time{}
			ask = append(ask, id)
		case next.IsZero() || x.probeAt.Before(next):
			next = x.probeAt
		}
	}
	slices.SortFunc(ask, func(a, b incarnation) int { return strings.Compare(a.pid, b.pid) })
	return ask, next
}

// observeProbe takes in the result of asking. It reports whether an incarnation is suspected, failed or cleared
// because of it.
func (d *failureDetector) observeProbe(now time.Time, id incarnation, f probeResult) (changed bool) {
	x := d.suspicions[id]
	if x == nil || x.state == trusted || x.state == leftToLease || !x.probeAt.IsZero() {
		return false // the incarnation is over, or was held back in the meantime
	}
	was := x.state
	switch {
	case was == failed && f == hasResponder:
		*x = suspicion{ignoreUntil: now.Add(ignoreAfterFalseFailure)}
		return true
	case was == failed:
		return false
	case f == hasResponder && was == reported && x.sign != Unheard && !x.reprobing:
		// The server reports the end of a connection before it has forgotten the connection's
		// subscriptions.
		x.reprobing, x.probeAt = true, now.Add(probeDelays[x.sign].second)
	case f == hasResponder:
		*x = suspicion{ignoreUntil: now.Add(ignoreAfterRefuted)}
	case f == probeFailed && was == reported:
		delete(d.suspicions, id)
	case f == probeFailed:
		x.state = leftToLease
	case was == reported:
		x.state, x.probeAt = suspected, now.Add(probeDelays[x.sign].second)
		return true
	default:
		x.state = failed
	}
	return was == suspected && x.state != leftToLease
}

// observeRenewal takes in a renewal, and reports whether it clears the incarnation. The process may have ended
// while this renewal was under way. So if the server is being asked, its answer decides. An incarnation
// that has failed is asked for again, or has to renew its lease twice.
func (d *failureDetector) observeRenewal(now time.Time, id incarnation) (changed bool) {
	x := d.suspicions[id]
	switch {
	case x == nil:
	case x.state == leftToLease:
		*x = suspicion{ignoreUntil: now.Add(ignoreAfterRefuted)}
		return true
	case x.state == failed && x.renewedOnce:
		*x = suspicion{ignoreUntil: now.Add(ignoreAfterFalseFailure)}
		return true
	case x.state == failed:
		x.renewedOnce, x.probeAt = true, now
	}
	return false
}

// markFailed takes over from the last coordinator that an incarnation has failed.
func (d *failureDetector) markFailed(id incarnation, s Sign) {
	d.suspicions[id] = &suspicion{state: failed, sign: s}
}

// forgetOthers is called when the records say who has the PID. inc is 0 if nobody has.
func (d *failureDetector) forgetOthers(pid string, inc uint64) {
	for id := range d.suspicions {
		if id.pid == pid && id.inc != inc {
			delete(d.suspicions, id)
		}
	}
}

// failedBy returns the sign by which an incarnation counts as failed, or 0 if it does not.
func (d *failureDetector) failedBy(id incarnation) Sign {
	if x := d.suspicions[id]; x != nil && x.state == failed {
		return x.sign
	}
	return 0
}

// suspects returns the incarnations that are suspected, or were suspected and then left to their leases.
func (d *failureDetector) suspects() map[string]uint64 {
	var all map[string]uint64
	for id, x := range d.suspicions {
		if x.state == suspected || x.state == leftToLease {
			if all == nil {
				all = map[string]uint64{}
			}
			all[id.pid] = id.inc
		}
	}
	return all
}
