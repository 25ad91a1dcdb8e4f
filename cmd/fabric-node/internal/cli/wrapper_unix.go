//go:build unix

package cli

import (
	"os"
	"syscall"

	"golang.org/x/sys/unix"
)

// sigSuspend is the signal of Ctrl-Z.
var sigSuspend os.Signal = syscall.SIGTSTP

// continuePipeline undoes Ctrl-Z for the other programs of a typed pipeline, such as tee. The shell
// keeps waiting for this process, so the user could not continue them. A script that has started
// this process stays suspended, because the shell has reported that.
func continuePipeline() {
	own, _ := unix.Getpgid(0)
	if parents, err := unix.Getpgid(os.Getppid()); err == nil && parents != own {
		_ = unix.Kill(0, unix.SIGCONT)
	}
}
