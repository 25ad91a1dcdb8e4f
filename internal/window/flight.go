package window

import "time"

// A Flight bounds the bytes that a sender has under way, by how fast they arrive. A grant only protects the
// receiver's memory. On a narrow path, all that was granted would wait in a queue, and the renewals of leases
// would wait behind it.
//
// The Flight times one message after the other, until it is acknowledged. In that time, all bytes arrived that were
// under way with it. So the Flight knows the rate, and allows what arrives at this rate within two round trips and
// queueTime. Senders that share a path see each other's queues, and all hold back.
type Flight struct {
	limit       uint64
	sent, acked uint64 // sums of sizes

	heard bool
	trip  time.Duration // the shortest round trip, if heard

	// These fields describe the message that is timed.
	at    time.Time // when it was sent
	end   uint64    // sent, with it
	bytes uint64    // under way, with it; 0 if no message is timed
}

const (
	// leastFlight may always be under way. A receiver acknowledges parts only when it has so many bytes.
	leastFlight = tellBytes
	// mostFlight is more than any receiver grants.
	mostFlight = 64 << 20
	// queueTime keeps a path full while one of the processes does not run for a moment.
	queueTime = 200 * time.Millisecond
	// flightTime bounds the time for which bytes are under way, however long a round trip seems. With the default
	// lease, a renewal may take 2.9 s.
	flightTime = 1500 * time.Millisecond
)

// Limit returns how many bytes may be under way. One message may exceed that.
func (f *Flight) Limit() uint64 { return max(f.limit, leastFlight) }

// Acked returns the sum of the sizes that were acknowledged.
func (f *Flight) Acked() uint64 { return f.acked }

// Room reports whether another message may be sent.
func (f *Flight) Room() bool { return f.sent-f.acked < f.Limit() }

// Sent notes a message. It calls now only if it times the message, because reading the clock is slow.
func (f *Flight) Sent(size uint64, now func() time.Time) {
	if f.sent += size; f.bytes == 0 && size > 0 {
		f.at, f.end, f.bytes = now(), f.sent, f.sent-f.acked
	}
}

// Lost notes that messages are sent again. The time of such a message says nothing about the rate.
func (f *Flight) Lost() { f.bytes = 0 }

// Heard notes a state of the receiver, which acknowledges further bytes or none.
func (f *Flight) Heard(bytes uint64, now time.Time) {
	f.acked += bytes
	if f.bytes == 0 {
		return
	}
	took := now.Sub(f.at)
	if !f.heard { // this state answers the probe that was sent before the first message
		f.heard, f.trip = true, took
	}
	if f.acked < f.end {
		return
	}
	f.trip = min(f.trip, took)
	allowed := min(2*f.trip+queueTime, flightTime)
	limit := uint64(min(float64(f.bytes)*float64(allowed)/float64(max(took, 1)), mostFlight))
	if took <= allowed {
		limit = max(limit, f.limit) // a sender that has little to send learns nothing about the path
	}
	f.limit, f.bytes = limit, 0
}
