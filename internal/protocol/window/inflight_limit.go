package window

import "time"

// An InflightLimit is congestion control: it limits the bytes in flight on one path according to the measured
// delivery rate. The receiver's grant protects only the receiver's memory. On a slow network, a full grant
// would sit in a queue, and delay the lease renewals behind it.
//
// One message at a time is timed until its ack, as a sample. All bytes that were in flight with it have
// arrived by then, which gives the rate. The limit is what that rate delivers in two round trips plus
// queueAllowance. Senders that share a path are delayed by each other's queues, so all of them slow down.
//
// Messages have another limit than byte streams, so that a request does not wait for a turn.
type InflightLimit struct {
	limit       uint64
	sent, acked uint64 // total bytes

	ceiling        uint64 // 0 until the first call of Refused
	ackedAtRefusal uint64 // the value of acked at the last call of Refused

	hasRTT bool
	minRTT time.Duration // the shortest round trip; valid if hasRTT

	// These fields describe the current sample.
	sampleStart time.Time // when the timed message was sent
	sampleEnd   uint64    // the value of sent, including that message
	sampleBytes uint64    // bytes in flight, including that message; 0 if there is no sample
}

const (
	// minInflight is the lowest limit, because a receiver acknowledges parts only after this many bytes.
	minInflight = ackThreshold
	// maxInflight is more than any receiver grants.
	maxInflight = 64 << 20
	// queueAllowance keeps the path busy while one of the processes is briefly not scheduled.
	queueAllowance = 200 * time.Millisecond
	// maxFlightTime caps the time that bytes spend in flight, however long a round trip appears to be. With
	// the default lease, a renewal must complete within 2.9 s.
	maxFlightTime = 1500 * time.Millisecond
)

// Limit returns how many bytes may be in flight. The last message may exceed it.
func (l *InflightLimit) Limit() uint64 { return max(l.limit, minInflight) }

// Acked returns the total of acknowledged bytes.
func (l *InflightLimit) Acked() uint64 { return l.acked }

// HasRoom reports whether another message may be sent.
func (l *InflightLimit) HasRoom() bool { return l.sent-l.acked < l.Limit() }

// Ceiling returns a second limit on the bytes in flight, which follows the receiver's free memory.
// A receiver without memory drops all that is in flight, so a whole window would otherwise be
// retransmitted for each message that it takes. Only large messages wait for the ceiling, because
// small ones would then block until the receiver has taken a large one.
func (l *InflightLimit) Ceiling() uint64 {
	if l.ceiling == 0 {
		return maxInflight
	}
	return max(l.ceiling, minInflight)
}

// AtCeiling reports whether the next part of a large message must wait for an ack.
func (l *InflightLimit) AtCeiling() bool { return l.sent-l.acked >= l.Ceiling() }

// Refused records that the bytes in flight are retransmitted because the receiver had no memory.
// The ceiling becomes half of them, or half of what was accepted since the last refusal if that is
// more, so that a receiver that is seldom full keeps its speed. Acks raise the ceiling again.
func (l *InflightLimit) Refused() {
	refused := min(l.sent-l.acked, l.Ceiling())
	accepted := l.acked - l.ackedAtRefusal
	l.ceiling = max(refused, accepted) / 2
	l.ackedAtRefusal = l.acked
}

// Sent records a sent message. It calls now only to start a sample, because reading the clock is slow.
func (l *InflightLimit) Sent(size uint64, now func() time.Time) {
	l.sent += size
	if l.sampleBytes == 0 && size > 0 {
		l.sampleStart = now()
		l.sampleEnd = l.sent
		l.sampleBytes = l.sent - l.acked
	}
}

// ObserveRTT records a round trip that was measured apart from the samples, by a probe long before the first message.
func (l *InflightLimit) ObserveRTT(rtt time.Duration) {
	if !l.hasRTT || rtt < l.minRTT {
		l.hasRTT, l.minRTT = true, rtt
	}
}

// DiscardSample must be called on a retransmission, because the sample then says nothing about the rate.
func (l *InflightLimit) DiscardSample() { l.sampleBytes = 0 }

// HandleAck records an ack for bytes more bytes, which may be 0. It updates the limit if the sample is
// complete.
func (l *InflightLimit) HandleAck(bytes uint64, now time.Time) {
	l.acked += bytes
	if l.ceiling > 0 {
		l.ceiling += bytes / 2
	}
	if l.sampleBytes == 0 {
		return
	}
	took := now.Sub(l.sampleStart)
	if !l.hasRTT { // this ack replies to the probe that preceded the first message
		l.hasRTT, l.minRTT = true, took
	}
	if l.acked < l.sampleEnd {
		return
	}
	l.minRTT = min(l.minRTT, took)
	allowed := min(2*l.minRTT+queueAllowance, maxFlightTime)
	limit := uint64(min(float64(l.sampleBytes)*float64(allowed)/float64(max(took, 1)), maxInflight))
	if took <= allowed {
		limit = max(limit, l.limit) // a sender with little to send has not tested the path's capacity
	}
	l.limit, l.sampleBytes = limit, 0
}
