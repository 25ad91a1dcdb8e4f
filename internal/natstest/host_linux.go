package natstest

import (
	"os/exec"
	"syscall"
)

// DieWithParent makes the kernel kill the process if this process ends without stopping it, for example
// because a test has run out of time.
func DieWithParent(cmd *exec.Cmd) {
	cmd.SysProcAttr = &syscall.SysProcAttr{Pdeathsig: syscall.SIGKILL}
}
