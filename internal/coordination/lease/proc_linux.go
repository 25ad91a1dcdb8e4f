package lease

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"os"
	"strconv"
	"strings"
	"sync"
	"syscall"
	"time"
	"unsafe"
)

// pidfdOpen is the number of the system call on every architecture except MIPS, where the call
// fails as on a kernel that lacks it. Package x/sys/unix has these constants, but the core packages
// may not import it.
const (
	pidfdOpen     = 434
	pidfdNonblock = syscall.O_NONBLOCK
	pollIn        = 1
)

// thisProcess returns an id of this process, for other processes in the same PID namespace. No other process
// has the same id, not even one that ran earlier on this machine. The id has five parts: the boot id, the PID
// namespace, the time namespace, the PID, and the time when the process began. The time namespace is there
// because it shifts that time. The id is empty if one of the parts cannot be read, or if /proc belongs to
// another PID namespace.
var thisProcess = sync.OnceValue(func() string {
	pid := strconv.Itoa(os.Getpid())
	if self, err := os.Readlink("/proc/self"); err != nil || self != pid {
		return ""
	}
	boot, err := os.ReadFile("/proc/sys/kernel/random/boot_id")
	if err != nil {
		return ""
	}
	pids, err := os.Readlink("/proc/self/ns/pid")
	if err != nil {
		return ""
	}
	clock, err := os.Readlink("/proc/self/ns/time")
	if err != nil {
		return ""
	}
	start, err := processStartTime(pid)
	if err != nil {
		return ""
	}
	return strings.Join([]string{strings.TrimSpace(string(boot)), pids, clock, pid, start}, " ")
})

// processStartTime reads when the process pid began, in ticks since the machine was started.
func processStartTime(pid string) (string, error) {
	stat, err := os.ReadFile("/proc/" + pid + "/stat")
	if err != nil {
		return "", err
	}
	// The second field is a name in parentheses, which may contain any character.
	fields := strings.Fields(string(stat[bytes.LastIndexByte(stat, ')')+1:]))
	if len(fields) < 20 {
		return "", fmt.Errorf("/proc/%s/stat has %d fields", pid, len(fields))
	}
	return fields[19], nil
}

// awaitExit returns nil when the process with this id has exited. It must first see that process alive, and
// it trusts only the kernel, so a paused process does not count as exited. An error proves nothing about
// the process.
func awaitExit(ctx context.Context, id string) error {
	other, f, err := openProcess(id)
	if err != nil {
		return err
	}
	defer f.Close()
	conn, err := f.SyscallConn()
	if err != nil {
		return err
	}
	// The kernel does not reuse the PID while the process behind the pidfd exists, so this is the
	// start time of that process.
	start, err := processStartTime(other[3])
	if err != nil {
		return err
	}
	ended := true
	if err := conn.Control(func(fd uintptr) { ended = pidfdExited(fd) }); err != nil || ended || start != other[4] {
		return errors.New("the process was not seen alive")
	}
	if err := f.SetReadDeadline(time.Time{}); err != nil {
		return err // without deadlines, ctx could not end the wait
	}
	defer context.AfterFunc(ctx, func() { _ = f.SetReadDeadline(time.Unix(1, 0)) })()
	ended = false
	err = conn.Read(func(fd uintptr) bool {
		ended = pidfdExited(fd)
		return ended
	})
	if ended {
		return nil
	}
	if ctx.Err() != nil {
		return context.Cause(ctx)
	}
	return fmt.Errorf("wait for process %s: %w", other[3], err)
}

// openProcess returns the parts of id, and a pidfd of the process that has its PID at this moment. If no
// process has that PID, the error wraps [syscall.ESRCH]: the process with this id has ended.
func openProcess(id string) (parts []string, f *os.File, err error) {
	mine, other := strings.Fields(thisProcess()), strings.Fields(id)
	if len(mine) != 5 || len(other) != 5 || mine[0] != other[0] || mine[1] != other[1] || mine[2] != other[2] {
		return nil, nil, errors.New("not a process of this machine and namespace")
	}
	pid, err := strconv.Atoi(other[3])
	if err != nil {
		return nil, nil, err
	}
	fd, _, errno := syscall.Syscall(pidfdOpen, uintptr(pid), pidfdNonblock, 0)
	if errno != 0 {
		return nil, nil, fmt.Errorf("pidfd_open %d: %w", pid, errno)
	}
	return other, os.NewFile(fd, "pidfd"), nil
}

// hasEnded reports whether the process with this id ran on this machine and has exited: its PID is unused
// or belongs to another process, or its last thread has exited. The namespace comparison is safe, because a
// PID namespace's number is reused only after all its processes have exited. A result of false proves
// nothing.
func hasEnded(id string) bool {
	other, f, err := openProcess(id)
	if err != nil {
		return errors.Is(err, syscall.ESRCH)
	}
	defer f.Close()
	conn, err := f.SyscallConn()
	if err != nil {
		return false
	}
	ended := false
	if err := conn.Control(func(fd uintptr) { ended = pidfdExited(fd) }); err == nil && ended {
		return true
	}
	start, err := processStartTime(other[3])
	return err == nil && start != other[4]
}

// pidfdExited reports whether the process behind fd has exited.
func pidfdExited(fd uintptr) bool {
	p := struct {
		fd              int32
		events, revents int16
	}{fd: int32(fd), events: pollIn}
	var now syscall.Timespec
	n, _, errno := syscall.Syscall6(syscall.SYS_PPOLL, uintptr(unsafe.Pointer(&p)), 1, uintptr(unsafe.Pointer(&now)), 0, 0, 0)
	return errno == 0 && n == 1 && p.revents&pollIn != 0
}
