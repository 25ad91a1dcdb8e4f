package publish

import "time"

// A probeTimer records how long a link has waited to hear from its receiver. It decides when the link asks, and
// when the receiver is in doubt. It does no I/O and reads no clock.
type probeTimer struct {
	due      time.Time     // of the next probe
	interval time.Duration // from that probe until the one after it
	probes   int           // since the receiver was heard
	since    time.Time     // when the first of them was sent
	bounced  bool          // the server knew no receiver for the last message or probe
	changed  bool          // since the last look, the link has asked, or the server has known no receiver
}

// These constants say how long a link waits.
const (
	// minProbeInterval is how long a link waits for an acknowledgement before it asks. Each further time it waits
	// twice as long, up to lastProbe.
	minProbeInterval = 200 * time.Millisecond
	maxProbeInterval = 2 * time.Second
	// unreachableTimeout is how long a link tries to reach a process that is in the view, and for which the server
	// knows no receiver.
	unreachableTimeout = 10 * time.Second
	// streamKeepaliveInterval is how often the writer of a stream shows that it is there.
	streamKeepaliveInterval = 5 * time.Second
)

// newProbeTimer returns the silence of a link that waits for its receiver from now on.
func newProbeTimer(now time.Time) probeTimer {
	return probeTimer{due: now.Add(minProbeInterval), interval: minProbeInterval}
}

// handleAck notes a state of the receiver. progress says that the state accepts or grants something new, or that
// messages are under way and the receiver does not hold them back. Without progress, the sender waits for
// room or for a reader. When there is room, the receiver tells the sender. That message may be lost, so the
// link goes on asking, less and less often.
func (t *probeTimer) handleAck(now time.Time, progress bool) {
	if progress {
		*t = newProbeTimer(now)
		return
	}
	*t = probeTimer{due: t.due, interval: t.interval}
}

// handleBounce notes that the server knew no receiver for a message or a probe.
func (t *probeTimer) handleBounce() { t.bounced, t.changed = true, true }

// A Suspicion describes a receiver that is silent.
type Suspicion struct {
	Bounced         bool          // the server knew no receiver for the last message or probe
	TimedOut        bool          // for too long, and the server knows no receiver
	Responded       bool          // it has answered before
	MayHaveReceived bool          // a message may have arrived
	SilentFor       time.Duration // how long it has been asked
}

// check decides whether the link asks now, and whether the receiver is in doubt. If it is, the caller has to
// find out what became of the receiver. The caller may have to read the bucket for it, so look does not
// report the same doubt again without news.
func (t *probeTimer) check(now time.Time) (probeDue, suspect bool, why Suspicion) {
	bounced := t.bounced
	suspect = t.changed && (bounced || t.probes >= 2)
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
