package errno

import (
	"syscall"

	"golang.org/x/sys/windows"
)

func toPOSIX(number syscall.Errno) syscall.Errno {
	switch number {
	case windows.WSAEADDRINUSE:
		return syscall.EADDRINUSE
	case windows.WSAECONNREFUSED:
		return syscall.ECONNREFUSED
	case windows.WSAECONNRESET, windows.WSAECONNABORTED:
		return syscall.ECONNRESET
	case windows.ERROR_BROKEN_PIPE, windows.ERROR_NO_DATA:
		return syscall.EPIPE
	}
	return number
}
