//go:build amd64 || arm64

package main

import (
	"net"
	"regexp"
	"runtime"
	"strings"
	"testing"
	"unsafe"

	"golang.org/x/sys/unix"

	"github.com/natsfabric/natsfabric/internal/natstest"
)

// A server that listens on all interfaces tells its clients their addresses. It can list them under the filter that
// systemd makes of the unit's RestrictAddressFamilies.
func TestServerUnitListsInterfaces(t *testing.T) {
	families := map[string]uint32{"AF_INET": unix.AF_INET, "AF_INET6": unix.AF_INET6, "AF_UNIX": unix.AF_UNIX, "AF_NETLINK": unix.AF_NETLINK}
	const load, equal, end = unix.BPF_LD | unix.BPF_W | unix.BPF_ABS, unix.BPF_JMP | unix.BPF_JEQ | unix.BPF_K, unix.BPF_RET | unix.BPF_K
	allow := unix.SockFilter{Code: end, K: unix.SECCOMP_RET_ALLOW}
	filter := []unix.SockFilter{{Code: load}, {Code: equal, K: unix.SYS_SOCKET, Jt: 1}, allow, {Code: load, K: 16}} // the call, and its first argument
	unit := deploymentFiles(t)["../../deploy/systemd/fabric-server.service"]
	for name := range strings.FieldsSeq(regexp.MustCompile(`RestrictAddressFamilies=(.*)`).FindStringSubmatch(unit)[1]) {
		filter = append(filter, unix.SockFilter{Code: equal, K: families[name], Jf: 1}, allow)
	}
	filter = append(filter, unix.SockFilter{Code: end, K: unix.SECCOMP_RET_ERRNO | uint32(unix.EAFNOSUPPORT)})

	runtime.LockOSThread() // the filter holds for this thread, which ends with the test
	program := &unix.SockFprog{Len: uint16(len(filter)), Filter: &filter[0]}
	if err := unix.Prctl(unix.PR_SET_NO_NEW_PRIVS, 1, 0, 0, 0); err != nil {
		t.Skipf("no filters here: %v", err)
	}
	if _, _, err := unix.Syscall(unix.SYS_PRCTL, unix.PR_SET_SECCOMP, unix.SECCOMP_MODE_FILTER, uintptr(unsafe.Pointer(program))); err != 0 {
		t.Skipf("no filters here: %v", err)
	}
	natstest.Must(net.InterfaceAddrs())(t)
}
