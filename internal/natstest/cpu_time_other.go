//go:build !unix

package natstest

import "time"

// cpuTime returns 0, which means that the processor time of this process is unknown.
func cpuTime() time.Duration { return 0 }
