package balance

import (
	"time"

	"github.com/natsfabric/natsfabric/internal/coordination/roster"
)

// recentJoins records which nodes have just joined the fabric. When many processes start together, the
// first joins the group long before the last. Counting the others as expected lets the coordinator write
// one view for all.
type recentJoins struct {
	last     *roster.View
	joinedAt map[string]time.Time // by PID
}

// observe records the nodes that have joined or left since the previous view of the fabric.
func (j *recentJoins) observe(v *roster.View, now time.Time) {
	if j.last == nil { // it is unknown when the nodes of the first view joined
		j.last, j.joinedAt = v, map[string]time.Time{}
	}
	_, olds, news := roster.ChangedRange(j.last, v)
	j.last = v
	gone := make(map[string]uint64, len(olds))
	for _, m := range olds {
		gone[m.PID] = m.Inc
	}
	for _, m := range news {
		if gone[m.PID] != m.Inc {
			j.joinedAt[m.PID] = now
		}
		delete(gone, m.PID)
	}
	for pid := range gone {
		delete(j.joinedAt, pid)
	}
}

// expected returns how many nodes have recently joined the fabric but not the group, and by when the last
// of them will probably do so.
func (j *recentJoins) expected(now time.Time, in func(pid string) bool) (n int, until time.Time) {
	for pid, came := range j.joinedAt {
		switch by := came.Add(roster.ExpectedJoinDelay); {
		case now.After(by):
			delete(j.joinedAt, pid)
		case !in(pid):
			n++
			if by.After(until) {
				until = by
			}
		}
	}
	return n, until
}
