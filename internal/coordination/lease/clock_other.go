//go:build !linux

package lease

import "time"

// SystemClock returns 0, because this system does not report suspensions. The wall clock counts them: see
// [Clock.Since].
func SystemClock() time.Duration { return 0 }
