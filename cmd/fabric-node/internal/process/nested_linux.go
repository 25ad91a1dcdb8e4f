package process

import (
	"os"
	"os/signal"
	"slices"
	"syscall"
	"unsafe"

	"golang.org/x/sys/unix"
)

// A command may itself be a wrapper, as in "cron -- fabric-node lock -- server". A wrapper is
// recognized by its keeper, because that works under every name of the program, and as every user.

func isKeeper(pid int) bool { return readArguments(pid)[0] == KeeperName }

// withoutInnerCommands removes the descendants of wrappers from procs, in which parents come first.
func withoutInnerCommands(procs []proc) (rest []proc) {
	managed := map[int]bool{} // the wrappers, and their descendants
	for _, p := range procs {
		if p.pid == p.group && p.parent != os.Getpid() && isKeeper(p.pid) {
			managed[p.parent] = true
		}
	}

	for _, p := range procs {
		if managed[p.parent] {
			managed[p.pid] = true
		} else {
			rest = append(rest, p)
		}
	}
	return rest
}

// outerWrapperHasTerminal reports whether group is the command of a wrapper that is in the
// terminal's foreground group, or that can get the terminal from its own wrapper.
func outerWrapperHasTerminal(group, foreground int) bool {
	leader, _ := readProc(group)
	outer, ok := readProc(leader.parent)
	if !ok || outer.group == group || os.Getenv(markVariable) == "" {
		return false
	}

	// Process 1 has no keeper.
	isWrapper := outer.pid == 1 || slices.ContainsFunc(newProcessTree()(outer.pid), isKeeper)
	return isWrapper && (outer.group == foreground || outerWrapperHasTerminal(outer.group, foreground))
}

// pauseForTerminal pauses this process's group, as the kernel pauses any command that needs the
// terminal. The outer wrapper then lends it.
//
// Once lend has run, Go's handler of SIGTTIN stays installed, because neither signal.Stop nor
// signal.Reset removes it. So the default action is restored by a system call. signal.Ignore comes
// first, because only then does the next signal.Notify install the handler again.
func pauseForTerminal() {
	const signalSetBytes = 8
	var defaultAction [4]uint64 // a struct sigaction; zero is SIG_DFL

	signal.Ignore(syscall.SIGTTIN)
	_, _, _ = unix.RawSyscall6(unix.SYS_RT_SIGACTION, uintptr(syscall.SIGTTIN),
		uintptr(unsafe.Pointer(&defaultAction)), 0, signalSetBytes, 0, 0)
	_ = syscall.Kill(0, syscall.SIGTTIN)
}
