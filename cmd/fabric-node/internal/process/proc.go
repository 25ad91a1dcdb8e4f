package process

import (
	"cmp"
	"slices"
	"strings"
)

// A proc is an entry of the process table. Only Linux and Windows provide any.
type proc struct {
	pid, parent, group int
	name               string
	startTime          int64 // in clock ticks since boot
	busy               bool  // it is runnable, or waits for the disk
	paused             bool  // a signal has stopped it
	handlesTTIN        bool  // it ignores or catches SIGTTIN
	exiting            bool  // it has begun to exit, and may have lost its environment
	zombie             bool  // it has exited, and is not reaped yet
}

// startedAfter reports whether p is younger than other. Within one clock tick, the PIDs decide.
func (p proc) startedAfter(other proc) bool {
	return cmp.Or(cmp.Compare(p.startTime, other.startTime), cmp.Compare(p.pid, other.pid)) > 0
}

// namesOf lists the distinct names of processes for the log. Their arguments may be secret.
func namesOf(procs []proc) string {
	var names []string
	for _, p := range procs {
		names = append(names, p.name)
	}
	slices.Sort(names)
	return strings.Join(slices.Compact(names), ", ")
}
