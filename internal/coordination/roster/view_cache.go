package roster

import (
	"slices"
	"sync"
	"weak"
)

// viewCache has the latest views of a few rosters. It does for the views that nodes read what
// decodeCache does for announcements: each node reads the whole view when it joins, and would
// otherwise keep its own copy of every earlier member. The cache keeps no view alive, and affects
// only memory.
var viewCache latestViews

// latestViews has weak pointers to a few views, at most one for each key and token.
type latestViews struct {
	mu    sync.Mutex // guards the fields below
	views [8]weak.Pointer[View]
	next  int // the index that a view with another key or token replaces
}

// add remembers v, which must not change any more, unless a later view of its coordinator is known.
func (c *latestViews) add(v *View) {
	c.mu.Lock()
	defer c.mu.Unlock()
	i, known := c.find(v)
	if known == nil {
		i = c.next
		c.next = (c.next + 1) % len(c.views)
	}
	if known == nil || known.Epoch <= v.Epoch {
		c.views[i] = weak.Make(v)
	}
}

// find returns the view with the key and the token of v, and its index. The view is nil if there is
// none. The caller holds c.mu.
func (c *latestViews) find(v *View) (int, *View) {
	for i, p := range c.views {
		if known := p.Value(); known != nil && known.Key == v.Key && known.Token == v.Token {
			return i, known
		}
	}
	return 0, nil
}

// share replaces the members of v by identical ones that the process has already, and then adds v.
// Nobody else may have v yet. Another fabric can have a view with the same key and token, so share
// compares all fields.
func (c *latestViews) share(v *View) {
	c.mu.Lock()
	_, known := c.find(v)
	c.mu.Unlock()

	if known != nil {
		for i, m := range v.Members {
			if other, ok := known.Find(m.PID); ok && other.identical(m) {
				v.Members[i] = other
			}
		}
		if slices.Equal(v.Gone, known.Gone) {
			v.Gone = known.Gone // the PIDs would keep the whole decoded record in memory
		}
	}
	c.add(v)
}

// identical is equal, and also compares the fields that cannot change within an incarnation.
func (m *Member) identical(o *Member) bool {
	return m.equal(o) && m.Host == o.Host && m.Since.Equal(o.Since)
}
