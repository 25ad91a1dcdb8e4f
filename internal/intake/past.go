package intake

import (
	"time"

	"github.com/natsfabric/natsfabric/internal/wire"
)

// closedLinks are the links that are over, by name. A link must not begin again: messages that were
// accepted on it would be accepted once more. So a link is remembered for at least wire.LinkIdle after
// something last came on it. There are two generations. The older one is dropped as a whole, so that no
// code has to look through the links.
type closedLinks struct {
	young, old map[string]*Link
	rotatedAt  time.Time
}

// maxClosedLinks bounds a generation. If more links end within wire.LinkIdle, the first are forgotten sooner.
const maxClosedLinks = 16_384

func (c *closedLinks) add(l *Link) {
	if c.young == nil || len(c.young) >= maxClosedLinks {
		c.rotate()
	}
	c.young[l.Name] = l
}

// lookup returns the link with a name, or nil. The link is then remembered as long as one that ends now.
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

// expire forgets the older generation, if it is time. While the node is not connected, it hears nobody, and
// that time does not count.
func (c *closedLinks) expire(now time.Time, connected bool) {
	switch {
	case !connected:
		c.rotatedAt = now
	case now.Sub(c.rotatedAt) > wire.LinkIdleTimeout:
		c.rotatedAt = now
		c.rotate()
	}
}
