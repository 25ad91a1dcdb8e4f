package intake

import (
	"time"

	"github.com/natsfabric/natsfabric/internal/protocol/wire"
)

// closedLinks remembers closed links by name. A closed link must never be reopened, because its messages
// would be accepted a second time. So each is remembered for at least wire.LinkIdleTimeout after the last
// publish on it. Links are kept in two generations, and the older one is dropped as a whole, which avoids
// scanning. Parked links are kept here too, and may be reopened: see Links.park.
type closedLinks struct {
	young, old map[string]*Link
	rotatedAt  time.Time
}

// maxClosedLinks limits one generation. If more links close within wire.LinkIdleTimeout, the oldest are
// forgotten early.
const maxClosedLinks = 16_384

func (c *closedLinks) add(l *Link) {
	if c.young == nil || len(c.young) >= maxClosedLinks {
		c.rotate()
	}
	c.young[l.Name] = l
}

// lookup returns the link with the given name, or nil. It moves the link to the young generation.
func (c *closedLinks) lookup(name string) *Link {
	l := c.young[name]
	if l == nil {
		if l = c.old[name]; l != nil {
			c.add(l)
		}
	}
	return l
}

func (c *closedLinks) rotate() { c.young, c.old = make(map[string]*Link), c.young }

// expire drops the older generation when its time is up. Time during which the node is disconnected does
// not count, because it could not have received anything.
func (c *closedLinks) expire(now time.Time, connected bool) {
	switch {
	case !connected:
		c.rotatedAt = now
	case now.Sub(c.rotatedAt) > wire.LinkIdleTimeout:
		c.rotatedAt = now
		c.rotate()
	}
}
