package process

import (
	"bytes"
	"os"
	"os/signal"
	"slices"
	"strconv"
	"sync"
	"time"

	"golang.org/x/sys/unix"
)

// reapDelay passes between the end of a child and the look at the process table. Meanwhile os/exec can wait
// for its own children, and one look finds many that have ended.
const reapDelay = 50 * time.Millisecond

// adoptOrphans makes this process the parent of the processes that its commands leave behind. Otherwise
// process 1 becomes their parent. In a container, process 1 often does not wait for its children, and an
// ended process that nobody waits for keeps its process group in existence.
var adoptOrphans = sync.OnceFunc(func() {
	unix.Prctl(unix.PR_SET_CHILD_SUBREAPER, 1, 0, 0, 0)
})

// execChildren are the children that os/exec waits for.
var execChildren = struct {
	sync.Mutex // also held during Start and reap, so that no PID is reused meanwhile
	pids       map[int]bool
}{pids: map[int]bool{}}

// startExecChild calls start, which starts a process that os/exec waits for. After os/exec has waited, the
// caller must pass the PID to forgetWaited.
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

// reapOrphans waits for adopted children until stop is closed, so that none stays in the
// process table.
func reapOrphans(stop <-chan struct{}) {
	ended := make(chan os.Signal, 1) // capacity 1: one look finds all
	signal.Notify(ended, unix.SIGCHLD)
	defer signal.Stop(ended)
	for {
		reap()
		select {
		case <-ended:
		case <-stop:
			return
		}
		select {
		case <-time.After(reapDelay):
		case <-stop:
			return
		}
	}
}

// reap waits for the adopted children that have ended. It ignores our own process group, because no command
// is in it.
func reap() {
	execChildren.Lock()
	defer execChildren.Unlock()
	self, own := os.Getpid(), unix.Getpgrp()
	for _, p := range processTable() {
		if p.parent == self && p.zombie && p.group != own && !execChildren.pids[p.pid] {
			unix.Wait4(p.pid, nil, unix.WNOHANG, nil)
		}
	}
}

// strayGroups returns the process groups, except the command's own, in which something runs that the command has
// started. These are the descendants of the command. An orphan that we have adopted also counts, if it is in
// a group where a descendant was seen, or has the command's mark in its environment. strays does not find an
// orphan that had left its group and lost the mark (env -i, sudo) before the first look. It does not find a
// process whose parents are hidden by a /proc with hidepid, nor one that forks again and again faster than
// the table can be read. The caller must hold c.mu.
func (c *Child) strayGroups() (groups []int) {
	own, self, table := unix.Getpgrp(), os.Getpid(), processTable()
	c.scanUncertain = false
	for _, p := range table {
		c.scanUncertain = c.scanUncertain || p.noEnviron && p.parent == self && p.group != own
		if p.zombie || p.group == c.pid || p.group == own || p.group <= 1 || !c.isDescendant(p, table) {
			continue
		}
		c.groups[p.group] = true
		if !slices.Contains(groups, p.group) {
			groups = append(groups, p.group)
		}
	}
	return groups
}

// isDescendant reports whether p descends from this process through a process that belongs to the command.
func (c *Child) isDescendant(p proc, table map[int]proc) bool {
	self, found := os.Getpid(), false
	for range table { // the entries are read at different moments, so the table may have a cycle
		found = found || p.pid == c.pid || c.groups[p.group]
		if p.parent == self {
			return found || c.hasMark(p.pid)
		}
		next, ok := table[p.parent]
		if !ok {
			return false
		}
		p = next
	}
	return false
}

func (c *Child) hasMark(pid int) bool {
	env, err := os.ReadFile("/proc/" + strconv.Itoa(pid) + "/environ")
	return err == nil && bytes.Contains(env, []byte(c.mark))
}

// A proc is an entry of the process table.
type proc struct {
	pid, parent, group int
	zombie             bool // it has ended, and its parent has not waited for it
	noEnviron          bool // its environment cannot be seen: it may be about to start a program
}

// envEndField is the index of the field that says where the environment of a process ends in memory. The fields
// are counted after the name.
const envEndField = 48

// processTable reads the process table. Without /proc it is empty. A process that starts, ends or loses its
// parent meanwhile may be missing.
func processTable() map[int]proc {
	dir, err := os.Open("/proc")
	if err != nil {
		return nil
	}
	defer dir.Close()
	names, _ := dir.Readdirnames(-1)
	table := map[int]proc{}
	for _, name := range names {
		pid, err := strconv.Atoi(name)
		if err != nil {
			continue
		}
		text, err := os.ReadFile("/proc/" + name + "/stat")
		// The second field is a name in parentheses, which may contain any character.
		fields := bytes.Fields(text[bytes.LastIndexByte(text, ')')+1:])
		if err != nil || len(fields) < 18 {
			continue
		}
		number := func(i int) int { n, _ := strconv.Atoi(string(fields[i])); return n }
		// The first thread may have ended before the others: then the process still runs.
		ended := (fields[0][0] == 'Z' || fields[0][0] == 'X') && number(17) <= 1
		bare := !ended && len(fields) > envEndField && number(envEndField) == 0
		table[pid] = proc{pid, number(1), number(2), ended, bare}
	}
	return table
}
