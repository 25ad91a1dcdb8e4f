//go:build linux && (amd64 || arm64)

package embedded_test

import (
	"errors"
	"fmt"
	"os"
	"os/exec"
	"runtime"
	"strings"
	"syscall"
	"unsafe"

	"golang.org/x/sys/unix"
)

// traceFileOperations runs cmd until it exits, and calls before ahead of each system call that
// changes a file. If before returns true, the process is killed instead of making that call.
//
// strace can inject a signal too, but it counts the calls of each thread separately.
func traceFileOperations(cmd *exec.Cmd, before func(operation string) (kill bool)) error {
	runtime.LockOSThread() // only the thread that has started the process may trace it
	defer runtime.UnlockOSThread()
	cmd.SysProcAttr = &syscall.SysProcAttr{Ptrace: true, Setpgid: true}
	if err := cmd.Start(); err != nil {
		return err
	}
	defer cmd.Process.Release()

	pid := cmd.Process.Pid
	for started := false; ; started = true {
		var status unix.WaitStatus
		thread, err := unix.Wait4(-pid, &status, unix.WALL, nil)
		if errors.Is(err, unix.ECHILD) {
			return nil
		}
		if err != nil {
			return err
		}
		if !status.Stopped() {
			continue
		}
		if !started {
			if err := unix.PtraceSetOptions(pid, unix.PTRACE_O_TRACECLONE|unix.PTRACE_O_TRACESYSGOOD|unix.PTRACE_O_EXITKILL); err != nil {
				return errors.Join(err, cmd.Process.Kill())
			}
		}

		signal := 0
		switch status.StopSignal() {
		case unix.SIGTRAP | 0x80: // a system call
			if operation := fileOperation(thread); operation != "" && before(operation) {
				cmd.Process.Kill()
			}
		case unix.SIGTRAP, unix.SIGSTOP: // a new program or thread
		default:
			signal = int(status.StopSignal())
		}
		unix.PtraceSyscall(thread, signal) // fails if the process has been killed
	}
}

// fileOperation describes the system call that a stopped thread is about to make, or returns "" if
// that changes no file.
func fileOperation(thread int) string {
	var call struct { // ptrace_syscall_info
		op     uint8
		_      [23]byte
		number uint64
		args   [6]uint64
	}
	_, _, errno := unix.Syscall6(unix.SYS_PTRACE, unix.PTRACE_GET_SYSCALL_INFO, uintptr(thread), unsafe.Sizeof(call), uintptr(unsafe.Pointer(&call)), 0, 0)
	if errno != 0 || call.op != unix.PTRACE_SYSCALL_INFO_ENTRY {
		return ""
	}

	path := func() string {
		text := make([]byte, 512)
		unix.PtracePeekData(thread, uintptr(call.args[1]), text)
		return unix.ByteSliceToString(text)
	}
	switch call.number {
	case unix.SYS_OPENAT:
		if call.args[2]&(unix.O_CREAT|unix.O_TRUNC) != 0 {
			return "create " + path()
		}
	case unix.SYS_MKDIRAT:
		return "mkdir " + path()
	case unix.SYS_RENAMEAT, unix.SYS_RENAMEAT2:
		return "rename " + path()
	case unix.SYS_UNLINKAT:
		return "remove " + path()
	case unix.SYS_WRITE, unix.SYS_PWRITE64, unix.SYS_FTRUNCATE:
		target, _ := os.Readlink(fmt.Sprintf("/proc/%d/fd/%d", thread, call.args[0]))
		if strings.HasPrefix(target, "/") { // not a socket or a pipe
			return "write " + target
		}
	}
	return ""
}
