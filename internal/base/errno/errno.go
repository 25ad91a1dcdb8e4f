// Package errno recognizes errors of sockets and pipes on every system.
//
// On Windows, constants such as syscall.EPIPE compile, but no system call returns them. Comparing
// an error with one is therefore always false there.
package errno

import (
	"errors"
	"syscall"
)

// Is reports whether err wraps target, or a number that has the same meaning on this system.
func Is(err error, target syscall.Errno) bool {
	number, ok := errors.AsType[syscall.Errno](err)
	return ok && toPOSIX(number) == target || errors.Is(err, target)
}
