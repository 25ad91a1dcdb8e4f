package window

import "time"

// An InflightLimit bounds the bytes that a sender has under way, by how fast they arrive. A grant only protects the
// receiver's memory. On a narrow path, all that was granted would wait in a queue, and the renewals of leases
// would wait behind it.
//
// The Flight times one message after the other, until it is acknowledged. In that time, all bytes arrived that were
// under way with it. So the Flight knows the rate, and allows what arrives at this rate within two round trips and
// queueTime. Senders that share a path see each other's queues, and all hold back.
type InflightLimit struct {
	limit       uint64
	sent, acked uint64 // sums of sizes

	hasRTT bool
	minRTT time.Duration // the shortest round trip, if heard

	// These fields describe the message that is timed.
	sampleStart time.Time // when it was sent
	sampleEnd   uint64    // sent, with it
	sampleBytes uint64    // under way, with it; 0 if no message is timed
}

const (
	// minInflight may always be under way. A receiver acknowledges parts only when it has so many bytes.
	minInflight = ackThreshold
	// maxInflight is more than any receiver grants.
	maxInflight = 64 << 20
	// queueAllowance keeps a path full while one of the processes does not run for a moment.
	queueAllowance = 200 * time.Millisecond
	// maxFlightTime bounds the time for which bytes are under way, however long a round trip seems. With the default
	// lease, a renewal may take 2.9 s.
	maxFlightTime = 1500 * time.Millisecond
)

// Limit returns how many bytes may be under way. One message may exceed that.
func (f *InflightLimit) Limit() uint64 { return max(f.limit, minInflight) }

// Acked returns the sum of the sizes that were acknowledged.
func (f *InflightLimit) Acked() uint64 { return f.acked }

// HasRoom reports whether another message may be sent.
func (f *InflightLimit) HasRoom() bool { return f.sent-f.acked < f.Limit() }

// Sent notes a message. It calls now only if it times the message, because reading the clock is slow.
func (f *InflightLimit) Sent(size uint64, now func() time.Time) {
	if f.sent += size; f.sampleBytes == 0 && size > 0 {
		f.sampleStart, f.sampleEnd, f.sampleBytes = now(), f.sent, f.sent-f.acked
	}
}

// DiscardSample notes that messages are sent again. The time of such a message says nothing about the rate.
func (f *InflightLimit) DiscardSample() { f.sampleBytes = 0 }

// HandleAck notes a state of the receiver, which acknowledges further bytes or none.
func (f *InflightLimit) HandleAck(bytes uint64, now time.Time) {
	f.acked += bytes
	if f.sampleBytes == 0 {
		return
	}
	took := now.Sub(f.sampleStart)
	if !f.hasRTT { // this state answers the probe that was sent before the first message
		f.hasRTT, f.minRTT = true, took
	}
	if f.acked < f.sampleEnd {
		return
	}
	f.minRTT = min(f.minRTT, took)
	allowed := min(2*f.minRTT+queueAllowance, maxFlightTime)
	limit := uint64(min(float64(f.sampleBytes)*float64(allowed)/float64(max(took, 1)), maxInflight))
	if took <= allowed {
		limit = max(limit, f.limit) // a sender that has little to send learns nothing about the path
	}
	f.limit, f.sampleBytes = limit, 0
}
