package process

import (
	"os"
	"slices"
	"strings"

	"golang.org/x/sys/unix"
)

// scan returns the running processes of the command, parents first, and updates c.unmarked. It walks
// down from the command's own process and from its orphans. An orphan is the command's if it is in
// one of c.groups or has the command's mark. The caller holds c.mu.
//
// It misses a process whose ancestors are hidden by hidepid, and one that keeps forking faster than
// /proc can be read.
func (c *child) scan() []proc {
	tree := newProcessTree()
	var roots []int
	if p, ok := readProc(c.pid); ok && p.parent == os.Getpid() { // after its exit, the PID may be reused
		roots = append(roots, c.pid)
	}

	c.unmarked = nil
	for _, orphan := range adoptedChildren(tree) {
		env := readEnvironment(orphan.pid)
		switch {
		case c.groups[orphan.group], strings.Contains(env, c.mark):
			roots = append(roots, orphan.pid)
		case orphan.exiting, strings.Contains(env, markPrefix), !commands.isUnassigned(orphan):
		case managesOrphans.Load() && commands.claimUnmarked(c.pid):
			roots = append(roots, orphan.pid)
		default:
			c.unmarked = append(c.unmarked, orphan)
		}
	}

	// A signal to one of these groups would reach this process, or all processes.
	cannotSignal := func(p proc) bool { return p.group == unix.Getpgrp() || p.group <= 1 }
	return slices.DeleteFunc(tree.withDescendants(roots), cannotSignal)
}

// abandonedProcesses returns the running processes that are in one of the groups or have the mark,
// and their descendants. It is for the keeper, which is not their ancestor.
func abandonedProcesses(groups map[int]bool, mark string) []proc {
	table := processTable()
	var roots []int
	for pid, p := range table {
		if groups[p.group] || strings.Contains(readEnvironment(pid), mark) {
			roots = append(roots, pid)
		}
	}
	return treeOf(table).withDescendants(roots)
}
