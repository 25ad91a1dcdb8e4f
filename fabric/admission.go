package fabric

import "time"

// An admission decides whether the request at the front of a queue is handled. A service must not
// work for senders that will time out before the reply. Otherwise it never catches up in an
// overload, and no reply arrives in time while the load lasts.
//
// The decision depends on how much of its timeout the request has spent in the queue:
//
//   - Up to an eighth: it is handled. So some requests always run, and show when handlers have
//     become quick again.
//   - Up to a half: it is handled, because it may be quicker than the others. The exception begins
//     when four replies in a row were late because of the queue. The request then needs the time of
//     an average handler. That ends when a request finds no queue or has more than twice the late
//     timeout, or else after ten timeouts.
//   - More than half: it needs the time that is enough for nearly every handler.
//
// Once requests have been rejected for a whole timeout, both of these times include a margin for
// the reply's way back.
//
// An admission does no I/O, and reads no clock. It is safe for concurrent use, and its zero value
// is ready.
type admission struct {
	latency latencyEstimate
	late    lateReplies
	margin  overloadMargin
}

// admit reports whether a request should be handled now.
func (a *admission) admit(now time.Time, request senderDeadline) bool {
	timeout := request.timeout
	left := request.deadline.Sub(now)
	if left < timeout/2 {
		return a.margin.admit(now, left-a.latency.upperBound(), timeout)
	}

	waited := timeout - left
	a.late.expire(now, waited, timeout)
	if a.late.hasEvidence() && waited > briefWait(timeout) {
		return a.margin.admit(now, left-a.latency.average(), timeout)
	}
	return true
}

// recordHandling records for how long an admitted request has occupied the program. That can be
// longer than the time until its reply, because a handler may reply first.
func (a *admission) recordHandling(took time.Duration) { a.latency.record(took) }

// recordReply records the reply to an admitted request. waited is its time in the queue, and took
// the time from there to the reply.
func (a *admission) recordReply(request senderDeadline, waited, took time.Duration) {
	switch {
	case waited+took < request.timeout:
		a.late.recordTimely()
	case briefWait(request.timeout)+took < request.timeout:
		a.late.recordLate(request)
	default:
		// It would have been late after a brief wait too, so rejecting others cannot help.
	}
}

// briefWait returns the longest wait after which a request is always handled.
func briefWait(timeout time.Duration) time.Duration { return timeout / 8 }
