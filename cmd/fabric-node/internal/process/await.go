package process

import "time"

// Await waits until the command has ended or stop is closed, and then stops all that is left of the command, with
// grace between TERM and KILL. It reports whether the command has ended by itself.
func (c *Child) Await(stop <-chan struct{}, grace time.Duration) (ended bool) {
	select {
	case <-c.Exited:
		ended = true
	case <-stop:
	}
	if !ended || !c.Gone() { // it may have left something running in the background
		c.Stop(grace)
	}
	return ended
}
