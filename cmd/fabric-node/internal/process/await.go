package process

import "time"

// Await waits until the command exits or stop is closed. It then stops all of its remaining processes, with
// grace between SIGTERM and SIGKILL. It reports whether the command exited by itself.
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
