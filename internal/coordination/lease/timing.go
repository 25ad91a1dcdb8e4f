package lease

import (
	"time"

	"github.com/natsfabric/natsfabric/internal/nats/replicas"
)

// DefaultLease is the lease of a node that configures none.
const DefaultLease = 5 * time.Second

// Assumptions and fixed times of the protocol.
const (
	// maxClockDrift is the assumed limit on the difference between the rates of two clocks.
	maxClockDrift = 0.01
	// expirySlack is added to a challenger's wait.
	expirySlack = 5 * time.Millisecond
	// minMargin is the minimum of safetyMargin.
	minMargin = 20 * time.Millisecond
	// slowRoundTrip is the duration of a renewal from which the session's record reports it.
	slowRoundTrip = 50 * time.Millisecond
	// handoverWindow is how long other candidates wait for the process that a claim was handed to.
	handoverWindow = time.Second
	// electionOutage is how long renewals may fail when a bucket's leader is lost. It allows for
	// the retry after the election, and for a new leader that is slow at first.
	electionOutage = replicas.MaxElectionTime + 1500*time.Millisecond
)

// safetyMargin is how long before the end of a lease its holder stops trusting it.
func safetyMargin(lease time.Duration) time.Duration { return max(minMargin, lease/20) }

// validFor is how long after sending a renewal the holder trusts its lease.
func validFor(lease time.Duration) time.Duration { return lease - safetyMargin(lease) }

// renewInterval is the longest time between two renewals. Two renewals fit into validFor, and a
// fifth of the lease is left when the second is sent.
func renewInterval(lease time.Duration) time.Duration { return lease * 3 / 8 }

// RenewalDue returns by when a running process renews a lease that it last renewed at renewed.
func RenewalDue(renewed time.Time, lease time.Duration) time.Time {
	return renewed.Add(renewInterval(lease))
}

// replicatedRenewInterval replaces renewInterval on a replicated bucket, where a hold must outlast
// the election of a new stream leader. Those who watch a session still assume renewInterval,
// because its process may not know of the replicas yet.
//
// A grace shortens the outage that work survives. The interval makes up for that, unless the lease
// has time to spare. But a long lease never causes more writes than the default one.
func replicatedRenewInterval(lease, grace time.Duration) time.Duration {
	usual := lease / 4
	spare := max(validFor(lease)-usual-electionOutage, 0)
	early := max(usual+spare-grace, DefaultLease/4)
	return min(early, usual)
}

// needsEarlyRenewal reports whether grace shortens replicatedRenewInterval.
func needsEarlyRenewal(lease, grace time.Duration) bool {
	return replicatedRenewInterval(lease, grace) < replicatedRenewInterval(lease, 0)
}

// electionRetryInterval is how soon a renewal without a reply is repeated on a replicated bucket.
// The servers drop it while they elect a leader, and nothing says when the election is over.
func electionRetryInterval(lease time.Duration) time.Duration {
	return max(200*time.Millisecond, lease/50)
}

// recoveryWait is how long after an outage a holder that has kept its connection may need to renew.
// No release waits longer than requestTimeout before it retries.
func recoveryWait(lease time.Duration) time.Duration {
	return min(requestTimeout(lease)+time.Second, expiryWait(lease))
}

// overdueAfter is the age of a session's record from which its renewal is late.
func overdueAfter(lease time.Duration) time.Duration { return renewInterval(lease) + lease/16 }

// requestTimeout is how long the session waits for the reply to a write or read before it retries.
func requestTimeout(lease time.Duration) time.Duration { return lease * 3 / 10 }

// renewalTimeout is how long the reply to a renewal is still accepted. A later reply would leave too little
// of the lease for the next renewal.
func renewalTimeout(lease time.Duration) time.Duration { return lease * 3 / 4 }

// writeIDLifetime is how long the attempts of a renewal share an ID. The next attempt follows
// within requestTimeout, and the sum must be less than a lease.
func writeIDLifetime(lease time.Duration) time.Duration { return lease * 2 / 3 }

// maxWriteIDChanges limits the writes that one renewal queues behind a long stall of the disk. It
// also limits how long others wait for the locks and shares of a member that gets no replies.
const maxWriteIDChanges = 12

// renewalTick returns the interval of the shared tick on which all processes with this lease renew, each on
// about every eighth tick. So renewals arrive in batches and the server wakes up rarely, but it never gets
// those of all processes at once.
func renewalTick(lease time.Duration) time.Duration { return renewInterval(lease) * 100 / 805 }

// expiryWait is how long a challenger must watch one revision of a session before it may end the
// incarnation.
func expiryWait(lease time.Duration) time.Duration {
	return lease + time.Duration(float64(lease)*maxClockDrift) + expirySlack
}

// suspectAfter is how long a holder may be silent before observers report it as suspected. By then it has
// missed two renewals.
func suspectAfter(lease time.Duration) time.Duration { return lease * 8 / 10 }

// sessionTTL is the TTL of a session's record. It is long enough that nobody needs the record afterwards.
func sessionTTL(lease time.Duration) time.Duration { return max(time.Minute, 10*lease) }

// The TTLs of a PID's claim after its process was found dead, or has left. Without them, the names of pods
// and jobs, which are never reused, would accumulate. When the claim expires, the session has expired too.
const (
	deadPIDTTL = 7 * 24 * time.Hour
	leftPIDTTL = time.Hour
)

// outageThreshold is the gap between acknowledgements of our own renewals that counts as an outage. After
// such a gap, another holder's lease may have expired only because the server was unavailable.
func outageThreshold(lease time.Duration) time.Duration { return lease * 11 / 20 }

// catchUpDelay is how long a challenger waits, after a long gap between its own acknowledgements, before it
// ends a session with this lease. If the server was stalled during the gap, the renewals that were queued
// arrive in this time. Otherwise the delay only adds to expiryWait.
func catchUpDelay(lease time.Duration) time.Duration { return min(lease/10, maxCatchUpDelay) }

const maxCatchUpDelay = 250 * time.Millisecond

// A Silence measures for how long a challenger has seen the same revision of a session. The zero Silence
// has seen nothing. It reads no clock: the caller passes times from Go's monotonic clock, which may count
// too little time but never too much.
type Silence struct {
	rev   uint64
	since time.Time
	lease time.Duration
	// postponed is the latest time of a Postpone.
	postponed time.Time
}

// See records a revision, the lease that its record states, and the time at which the challenger learned of
// it. It reports whether the revision replaced another one, which means that the session was renewed.
func (s *Silence) See(rev uint64, lease time.Duration, at time.Time) (renewed bool) {
	if !s.since.IsZero() && rev == s.rev {
		return false
	}
	renewed = !s.since.IsZero()
	s.rev = rev
	s.since = at
	s.lease = lease
	return renewed
}

// Amend corrects the lease of the watched revision after the record was read. Until then the lease came
// from a change notification, which can be forged.
func (s *Silence) Amend(lease time.Duration) { s.lease = lease }

// Postpone restarts the wait at until, unless it began later, so it never shortens the wait. It is for
// an outage, in which the holder's silence proves nothing. Do not call it after one that was too short
// for a lease to expire.
func (s *Silence) Postpone(until time.Time) {
	if until.After(s.postponed) {
		s.postponed = until
	}
	if until.After(s.since) {
		s.since = until
	}
}

// Extend records that the session had the revision rev at the time since already. It does nothing if another revision
// is being watched, and it never undoes a Postpone.
func (s *Silence) Extend(rev uint64, since time.Time) {
	if since.Before(s.postponed) {
		since = s.postponed
	}
	if rev == s.rev && since.Before(s.since) {
		s.since = since
	}
}

// Due returns the time from which the challenger may end the session.
func (s *Silence) Due() time.Time { return s.since.Add(expiryWait(s.lease)) }
