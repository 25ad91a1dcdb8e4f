package balance

import (
	"time"

	"github.com/natsfabric/natsfabric/internal/roster"
)

// A recentJoins records which nodes have just come into the fabric, and when. When a crowd comes
// into the fabric and then joins a group, the group sees the first member long before the
// last (ADR 4).
type recentJoins struct {
	last     *roster.View
	joinedAt map[string]time.Time // by PID
}

// observe notes which nodes have come and gone since the fabric's view before.
func (j *recentJoins) observe(v *roster.View, now time.Time) {
	if j.last == nil { // nobody knows since when the present nodes have been there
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

// expected returns how many nodes came recently and are not in the group, and until when the
// last of them is likely to join.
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
