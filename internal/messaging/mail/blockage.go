package mail

import "time"

// blockedAfter is how long a mailbox may stand still at its in-flight limit before it counts as
// blocked. It outlasts the backoff of failed messages, which count toward that limit.
const blockedAfter = 2 * maxBackoff

// noteBlockage is called periodically, so that finishing a message need not read the clock. The
// caller holds r.mu.
func (r *Receiver) noteBlockage(now time.Time) {
	atLimit := max(len(r.records), r.unsettled()) >= r.maxInFlight
	switch {
	case !atLimit || r.transitions > 0:
		r.blockedSince = time.Time{}
	case r.blockedSince.IsZero():
		r.blockedSince = now
	}
	r.transitions = 0
}

// Blocked reports whether the program has as many messages as it may, and has long finished none.
// fetched is then the number of records of which no message is held back. So if the mailbox has
// more records than that, some messages wait for the program to call Done.
func (r *Receiver) Blocked() (fetched int, blocked bool) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.blockedSince.IsZero() || time.Since(r.blockedSince) < blockedAfter {
		return 0, false
	}

	for _, rec := range r.records {
		if b := rec.batch; b == nil || b.next == len(b.messages) {
			fetched++
		}
	}
	return fetched - r.prefetched.singles, true
}
