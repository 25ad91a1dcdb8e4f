//go:build !darwin && !dragonfly && !freebsd && !linux && !windows

package embedded

import "errors"

// errDiskFull matches no failed write, because a server that cannot measure free space cannot tell when to
// recover.
var errDiskFull = errors.ErrUnsupported

// diskFree always fails, because the free space is not known on this system.
func diskFree(string) (int64, error) { return 0, errors.ErrUnsupported }
