package roster

import (
	"maps"
	"slices"
	"strings"
	"time"
)

// A Sign is a kind of evidence that a process has crashed. None is proof. The zero Sign means no evidence,
// so that only the lease decides.
type Sign uint8

const (
	// Closed: the client side closed the process's connection, as the kernel does when a process exits.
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

// A probeResult is the outcome of a [Probe].
type probeResult uint8

const (
	probeFailed  probeResult = iota // the server gave no reply
	noResponder                     // nobody subscribes to the process's messages
	hasResponder                    // somebody does
	inconclusive                    // see ErrOtherCluster
)

// probeDelays has, for each sign, the delay until the first probe and the delay from then until the second.
// With Closed, the second probe comes 100 ms after the sign, which gives a live process time to reconnect.
var probeDelays = [numSigns]struct{ first, second time.Duration }{
	Closed:  {20 * time.Millisecond, 80 * time.Millisecond},
	Dropped: {20 * time.Millisecond, 2 * time.Second},
	Unheard: {0, 250 * time.Millisecond},
}

const (
	// If signs within massFailureWindow concern more than massFailureCount members and more than one in
	// massFailureDivisor, the cause is probably the network or the server. The detector then ignores them,
	// and leases decide.
	massFailureWindow  = time.Second
	massFailureCount   = 3
	massFailureDivisor = 10
	// Signs about a member are ignored for ignoreAfterRefuted after a probe has found it, and for
	// ignoreAfterFalseFailure after it was wrongly declared failed.
	ignoreAfterRefuted      = time.Second
	ignoreAfterFalseFailure = time.Minute
	// reconnectGrace is how long other nodes may take to reconnect after this one has.
	reconnectGrace = 2 * time.Second
)

// An incarnation is one life of a PID.
type incarnation struct {
	pid string
	inc uint64
}

// A failureDetector decides which members a coordinator treats as failed before their leases have expired.
// It does no I/O and reads no clock: the caller reports observations with their times, and runs the probes
// that are due.
//
//	from          event                                  to
//	trusted       a sign                                 reported
//	reported      probe: no responder                    suspected
//	reported      probe: responder or error              trusted
//	suspected     probe: no responder                    failed
//	suspected     probe: responder                       trusted
//	suspected     probe error, or signs are ignored      leftToLease
//	leftToLease   a renewal                              trusted
//	failed        a renewal and a responder, or two      trusted
//	              renewals
//
// An incarnation whose claim says that it has ended is forgotten in any state.
type failureDetector struct {
	suspicions map[incarnation]*suspicion
	// recent has the time of the first sign about each incarnation within massFailureWindow.
	recent map[incarnation]time.Time
	// All signs are ignored before ignoreUntil.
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

// A suspicion is the detector's state for one incarnation.
type suspicion struct {
	state       suspicionState
	sign        Sign
	probeAt     time.Time // zero while a probe is in flight, or if none is due
	renewedOnce bool      // in failed: the lease has been renewed once since
	reprobing   bool      // in reported: the first probe found a responder, which may be outdated
	ignoreUntil time.Time // in trusted: signs before this time are ignored
}

func newFailureDetector() *failureDetector {
	return &failureDetector{suspicions: map[incarnation]*suspicion{}, recent: map[incarnation]time.Time{}}
}

// observeSign records a sign about an incarnation. members is the size of the fabric.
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

// ignoreSigns ignores all signs for span. It also cancels pending probes, so that leases decide about those
// incarnations.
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

// dueProbes returns the incarnations to probe now, sorted by PID, and when the next probe is due, or zero
// if none is.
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

// observeProbe records the result of a probe. It reports whether the incarnation has become suspected,
// failed or cleared.
func (d *failureDetector) observeProbe(now time.Time, id incarnation, f probeResult) (changed bool) {
	x := d.suspicions[id]
	if x == nil || x.state == trusted || x.state == leftToLease || !x.probeAt.IsZero() {
		return false // the incarnation has ended, or its probes were canceled meanwhile
	}
	if f == inconclusive {
		f = probeFailed
	}
	was := x.state
	switch {
	case was == failed && f == hasResponder:
		*x = suspicion{ignoreUntil: now.Add(ignoreAfterFalseFailure)}
		return true
	case was == failed:
		return false
	case f == hasResponder && was == reported && x.sign != Unheard && !x.reprobing:
		// The server reports a closed connection before it has removed that connection's subscriptions, so
		// probe once more.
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

// observeRenewal records a lease renewal, and reports whether that clears the incarnation. One renewal
// proves little, because the process may have crashed while it was in flight. So pending probes still
// decide, and a failed incarnation must also pass a probe or renew a second time.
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

// markFailed records a failure that was detected elsewhere, such as by the previous coordinator.
func (d *failureDetector) markFailed(id incarnation, s Sign) {
	d.suspicions[id] = &suspicion{state: failed, sign: s}
}

// forgetOthers drops the state of all incarnations of pid except inc, which now holds its claim.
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
