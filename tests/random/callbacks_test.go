package random

import (
	"sync"
	"time"
)

// callbacks tracks the callbacks of one call or object, and checks that none runs after its end.
type callbacks struct {
	owner string

	mu         sync.Mutex
	running    int
	lastReturn time.Time
	ended      bool
}

// enter records the start of a callback, and returns the function that records its return.
func (c *callbacks) enter(a *actor, what string) (exit func()) {
	a.logf("%s of %s begins", what, c.owner)
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.ended {
		failf("callback after the end: %s of %s begins for %s", what, c.owner, a.label)
	}
	c.running++

	return func() {
		a.logf("%s of %s ends", what, c.owner)
		c.mu.Lock()
		defer c.mu.Unlock()
		c.running--
		c.lastReturn = time.Now()
	}
}

// enterWork is enter for the callbacks that Node.Leave waits for.
func (c *callbacks) enterWork(a *actor, what string) (exit func()) {
	exitCallback := c.enter(a, what)
	return func() {
		if a.left.Load() {
			failf("callback after the end: %s of %s runs for %s, whose node has left", what, c.owner, a.label)
		}
		exitCallback()
	}
}

// end records that the owner has ended, and has promised to wait for its callbacks.
func (c *callbacks) end(a *actor) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.running > 0 {
		failf("callback after the end: %s of %s has ended while a callback runs", c.owner, a.label)
	}
	c.ended = true
}

// hasRun reports whether a callback has returned, so that its error may be that of the call.
func (c *callbacks) hasRun() bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	return !c.lastReturn.IsZero()
}

// idleTime returns for how long no callback has run.
func (c *callbacks) idleTime() time.Duration {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.running > 0 {
		return 0
	}
	return time.Since(c.lastReturn)
}
