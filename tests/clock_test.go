//go:build unix

package tests

import "golang.org/x/sys/unix"

// sharedClock returns the nanoseconds since boot. All processes of a machine share this clock, and nobody can set it.
func sharedClock() int64 {
	var ts unix.Timespec
	if err := unix.ClockGettime(unix.CLOCK_MONOTONIC, &ts); err != nil {
		panic(err)
	}
	return ts.Nano()
}
