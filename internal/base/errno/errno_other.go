//go:build !windows

package errno

import "syscall"

func toPOSIX(number syscall.Errno) syscall.Errno { return number }
