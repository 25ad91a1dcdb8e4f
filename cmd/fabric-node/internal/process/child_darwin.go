package process

import (
	"syscall"

	"golang.org/x/sys/unix"
)

func dieWithParent(*syscall.SysProcAttr) {}

// These are states of a process, from sys/proc.h.
const (
	processStopped = 4
	processZombie  = 5
)

// stopSignal returns the signal that has paused the child pid, or 0 if it is not paused.
func stopSignal(pid int) syscall.Signal {
	p, err := unix.SysctlKinfoProc("kern.proc.pid", pid)
	if err != nil || p.Proc.P_stat != processStopped {
		return 0
	}
	return syscall.Signal(p.Proc.P_xstat)
}

// onlyZombies reports whether all processes of the group have exited but are not reaped yet. macOS rejects
// a signal to such a group with EPERM.
func onlyZombies(pgid int) bool {
	all, err := unix.SysctlKinfoProcSlice("kern.proc.pgrp", pgid)
	for _, p := range all {
		if p.Proc.P_stat != processZombie {
			return false
		}
	}
	return err == nil
}
