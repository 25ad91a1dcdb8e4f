package publish

import "time"

// A probeTimer decides when a link that expects an ack sends a probe, and when the receiver should be
// suspected of being gone. It does no I/O and reads no clock.
type probeTimer struct {
	due      time.Time     // when to send the next probe
	interval time.Duration // the current backoff between probes
	probes   int           // probes sent since the last ack
	since    time.Time     // when the first of them was sent
	bounced  bool          // the last message or probe had no subscriber
	changed  bool          // there was a probe or a bounce since the last check
}

const (
	// minProbeInterval is how long a link waits for an ack before it probes. The interval doubles with each
	// probe, up to maxProbeInterval.
	minProbeInterval = 200 * time.Millisecond
	maxProbeInterval = 2 * time.Second
	// unreachableTimeout is how long probes may bounce before Suspicion.TimedOut is set. That ends
	// a link whose receiver has never responded. An established link to a member can outlast it,
	// because the member may only be reconnecting.
	unreachableTimeout = 10 * time.Second
	// streamKeepaliveInterval is how often an idle stream probes, to show the reader that the writer is
	// alive.
	streamKeepaliveInterval = 5 * time.Second
)

// newProbeTimer returns the timer for a link that starts to expect an ack now.
func newProbeTimer(now time.Time) probeTimer {
	return probeTimer{due: now.Add(minProbeInterval), interval: minProbeInterval}
}

// handleAck records an ack. progress means that the ack confirms or grants something new, or that messages
// are in flight and the receiver has not paused; it resets the backoff.
//
// Without progress, the sender is waiting for window space or for the reader. The receiver will send an ack
// when that changes, but the ack may be lost, so probing continues with backoff.
func (t *probeTimer) handleAck(now time.Time, progress bool) {
	if progress {
		*t = newProbeTimer(now)
		return
	}
	*t = probeTimer{due: t.due, interval: t.interval}
}

// limitBackoff keeps the interval after the next probe within limit.
func (t *probeTimer) limitBackoff(limit time.Duration) { t.interval = min(t.interval, limit/2) }

// handleBounce records that a message or probe had no subscriber.
func (t *probeTimer) handleBounce() { t.bounced, t.changed = true, true }

// ignored reports whether a probe has had no answer by the time of the next one.
func (t *probeTimer) ignored() bool { return t.probes >= 2 }

// A Suspicion describes a receiver that does not respond.
type Suspicion struct {
	Bounced         bool          // the last message or probe had no subscriber
	TimedOut        bool          // it bounced, and there has been no ack for unreachableTimeout
	Responded       bool          // the receiver has sent an ack at some time
	MayHaveReceived bool          // a message may have reached the receiver
	OnlyStandard    bool          // all unacknowledged messages are Standard
	SilentFor       time.Duration // time since the first unanswered probe
}

// check reports whether a probe is due, and whether the receiver is suspect. Investigating a suspect may
// cost a read of the bucket, so check reports it again only after another probe or bounce.
func (t *probeTimer) check(now time.Time) (probeDue, suspect bool, why Suspicion) {
	bounced := t.bounced
	suspect = t.changed && (bounced || t.ignored())
	t.changed = false
	if probeDue = !now.Before(t.due); probeDue {
		if t.probes == 0 {
			t.since = now
		}
		t.probes++
		t.bounced, t.changed = false, true
		t.interval = min(2*t.interval, maxProbeInterval)
		t.due = now.Add(t.interval)
	}
	why.Bounced, why.SilentFor = bounced, now.Sub(t.since)
	why.TimedOut = bounced && t.probes > 0 && why.SilentFor > unreachableTimeout
	return probeDue, suspect, why
}
