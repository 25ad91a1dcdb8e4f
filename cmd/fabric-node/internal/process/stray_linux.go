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

// reapDelay is the delay between a child's exit and the scan of the process table. It lets os/exec reap its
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

// reapOrphans reaps adopted children until stop is closed, so that no zombies pile up.
func reapOrphans(stop <-chan struct{}) {
	ended := make(chan os.Signal, 1) // capacity 1: one scan covers any number of signals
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

// reap reaps the adopted children that have exited. It ignores this process's own group, because no command
// is in it.
func reap() {
	execChildren.Lock()
	defer execChildren.Unlock()
	self, own := os.Getpid(), unix.Getpgrp()
	for _, p := range processTable() {
		if p.parent == self && p.zombie && p.group != own && !execChildren.pids[p.pid] {
			_, _ = unix.Wait4(p.pid, nil, unix.WNOHANG, nil)
		}
	}
}

// strayGroups returns the process groups, other than the command's own, that hold a running descendant of
// the command. An adopted orphan counts if a descendant was seen in its group, or if its environment has
// the command's mark. The caller holds c.mu.
//
// It misses an orphan that left its group and dropped the mark (env -i, sudo) before the first scan, a
// process whose ancestors are hidden by hidepid, and a process that keeps forking faster than /proc can be
// read.
func (c *child) strayGroups() (groups []int) {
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
func (c *child) isDescendant(p proc, table map[int]proc) bool {
	self, found := os.Getpid(), false
	for range table { // the entries are read at different moments, so the table may have a cycle
		found = found || p.pid == c.pid || c.groups[p.group]
		if p.parent == self {
			return found || hasMark(p.pid, c.mark)
		}
		next, ok := table[p.parent]
		if !ok {
			return false
		}
		p = next
	}
	return false
}

// hasMark reports whether the environment of a process contains mark.
func hasMark(pid int, mark string) bool {
	env, err := os.ReadFile("/proc/" + strconv.Itoa(pid) + "/environ")
	return err == nil && bytes.Contains(env, []byte(mark))
}

// processNames returns the distinct names of the command's processes. Their arguments may be secret.
func (c *child) processNames() (names []string) {
	groups := c.liveGroups()
	for _, p := range processTable() {
		if !p.zombie && slices.Contains(groups, p.group) {
			names = append(names, p.name)
		}
	}
	slices.Sort(names)
	return slices.Compact(names)
}

// abandonedProcesses returns the running processes that are in one of the groups or have the mark, and their descendants. It is
// for the keeper, which is not their ancestor.
func abandonedProcesses(groups map[int]bool, mark string) (pids []int) {
	table, roots := processTable(), map[int]bool{}
	for pid, p := range table {
		roots[pid] = groups[p.group] || hasMark(pid, mark)
	}
	for pid, p := range table {
		ancestor := pid
		for range table { // the table may have a cycle
			if roots[ancestor] || ancestor == 0 {
				break
			}
			ancestor = table[ancestor].parent
		}
		if roots[ancestor] && !p.zombie {
			pids = append(pids, pid)
		}
	}
	return pids
}

// A proc is an entry of the process table.
type proc struct {
	pid, parent, group int
	name               string
	zombie             bool // it has exited, and is not reaped yet
	noEnviron          bool // its environment is not visible, as in the middle of exec
}

// envEndField is the index of env_end in /proc/PID/stat, counted from the field after the name.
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
		program := text[bytes.IndexByte(text, '(')+1 : bytes.LastIndexByte(text, ')')]
		table[pid] = proc{pid, number(1), number(2), string(program), ended, bare}
	}
	return table
}
