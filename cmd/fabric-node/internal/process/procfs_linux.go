package process

import (
	"fmt"
	"os"
	"strconv"
	"strings"
	"syscall"

	"golang.org/x/sys/unix"
)

// handlesSignal reports whether the process catches sig, or blocks it in order to read it with signalfd(2) or sigwait(3).
func handlesSignal(pid int, sig syscall.Signal) bool {
	status, _ := os.ReadFile(fmt.Sprintf("/proc/%d/status", pid))
	known := false
	for line := range strings.Lines(string(status)) {
		if name, hex, _ := strings.Cut(line, ":"); name == "SigCgt" || name == "SigBlk" {
			hex = strings.TrimSpace(hex)
			mask, err := strconv.ParseUint(hex[max(len(hex)-16, 0):], 16, 64)
			if err == nil && mask&(1<<(sig-1)) != 0 {
				return true
			}
			known = true
		}
	}
	return !known
}

// ioctlUnreadBytes is FIONREAD.
const ioctlUnreadBytes = unix.TIOCINQ

// reopen opens the file again, with an offset of its own.
func reopen(file *os.File) (*os.File, error) {
	return os.Open(fmt.Sprintf("/proc/self/fd/%d", file.Fd()))
}

// ownExecutable returns a path to this program. It stays valid when an upgrade replaces the file.
func ownExecutable() (string, error) { return "/proc/self/exe", nil }

// setProcessName sets the name that top shows, and that pkill and killall match.
func setProcessName(name string) { _ = os.WriteFile("/proc/self/comm", []byte(name), 0) }
