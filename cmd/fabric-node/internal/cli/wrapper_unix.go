//go:build unix

package cli

import (
	"os"
	"syscall"
)

// sigSuspend is the signal of Ctrl-Z.
var sigSuspend os.Signal = syscall.SIGTSTP
