package publish

import "time"

// maxRetransmissions is how often a link retransmits the same message before it fails. Each
// retransmission follows a reply of the receiver, so an outage does not count. A receiver that
// replies, but never accepts the message, cannot parse it or is behind a server that drops it.
const maxRetransmissions = 30

// retransmitCountInterval is the shortest time between two retransmissions that both count, so that
// a burst of losses does not reach the limit.
const retransmitCountInterval = time.Second

// A retransmitCounter counts the retransmissions of a link's first unacknowledged message. It does
// no I/O and reads no clock.
type retransmitCounter struct {
	n    int
	last time.Time // of the last retransmission that has counted
}

func (c *retransmitCounter) add(now time.Time) {
	if c.n == 0 || now.Sub(c.last) >= retransmitCountInterval {
		c.n++
		c.last = now
	}
}

func (c *retransmitCounter) reset() { c.n = 0 }

func (c *retransmitCounter) exceeded() bool { return c.n > maxRetransmissions }
