package process

import (
	"os"
	"os/signal"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"golang.org/x/sys/unix"
)

// reapDelay is the delay between a child's exit and the scan for zombies. It lets os/exec reap its
// own children first, and lets one scan cover many exits.
const reapDelay = 50 * time.Millisecond

// adoptOrphans makes this process a subreaper, so that it inherits the orphans of its commands. Process 1
// of a container often reaps nothing, and a zombie keeps its process group in existence.
var adoptOrphans = sync.OnceFunc(func() {
	_ = unix.Prctl(unix.PR_SET_CHILD_SUBREAPER, 1, 0, 0, 0)
})

// execChildren holds the children that os/exec will reap, and that reap must leave alone.
var execChildren = struct {
	sync.Mutex // also held during startChild and reap, so that no PID is reused meanwhile
	pids       map[int]bool
}{pids: map[int]bool{}}

// startExecChild calls start, which starts a process with os/exec. After os/exec has reaped it, the caller
// must pass its PID to forgetExecChild.
func startExecChild(start func() (pid int, err error)) error {
	execChildren.Lock()
	defer execChildren.Unlock()
	pid, err := start()
	if err == nil {
		execChildren.pids[pid] = true
	}
	return err
}

func forgetExecChild(pid int) {
	execChildren.Lock()
	defer execChildren.Unlock()
	delete(execChildren.pids, pid)
}

// managesOrphans is set by ManageOrphans.
var managesOrphans atomic.Bool

// ManageOrphans reaps adopted processes until stop is called, and lets [Run] stop the unmarked ones.
// Process 1 of a container adopts processes even while it runs no command.
//
// Meanwhile, no other package may start a child in a new process group, which would be taken for
// an orphan.
func ManageOrphans() (stop func()) {
	managesOrphans.Store(true)
	stopped := make(chan struct{})
	var reaper sync.WaitGroup
	reaper.Go(func() { reapOrphans(stopped) })

	return func() {
		managesOrphans.Store(false)
		close(stopped)
		reaper.Wait()
	}
}

// reapOrphans reaps adopted children until stop is closed, so that no zombies pile up.
func reapOrphans(stop <-chan struct{}) {
	ended := make(chan os.Signal, 1) // capacity 1: one scan covers any number of signals
	signal.Notify(ended, unix.SIGCHLD)
	defer signal.Stop(ended)

	for {
		select {
		case <-time.After(reapDelay):
		case <-stop:
			return
		}
		reap()
		select {
		case <-ended:
		case <-stop:
			return
		}
	}
}

// reap reaps the adopted children that have exited.
func reap() {
	orphans := adoptedChildren(newProcessTree())

	execChildren.Lock()
	defer execChildren.Unlock()
	for _, p := range orphans {
		if p.zombie && !execChildren.pids[p.pid] {
			_, _ = unix.Wait4(p.pid, nil, unix.WNOHANG, nil)
		}
	}
}

// adoptedChildren returns the children that this package has not started. It ignores this process's
// own group, where other packages start theirs, and where no command is.
func adoptedChildren(tree processTree) (orphans []proc) {
	pids := tree(os.Getpid())
	execChildren.Lock()
	pids = slices.DeleteFunc(pids, func(pid int) bool { return execChildren.pids[pid] })
	execChildren.Unlock()

	for _, pid := range pids {
		if p, ok := readProc(pid); ok && p.group != unix.Getpgrp() {
			orphans = append(orphans, p)
		}
	}
	return orphans
}
