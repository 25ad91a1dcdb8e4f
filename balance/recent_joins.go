package balance

import (
	"time"

	"github.com/natsfabric/natsfabric/internal/roster"
)

// An influx records which nodes have just come into the fabric, and when. When a crowd comes
// into the fabric and then joins a group, the group sees the first member long before the
// last (ADR 4).
type influx struct {
	last *roster.View
	came map[string]time.Time // by PID
}

// see notes which nodes have come and gone since the fabric's view before.
func (x *influx) see(v *roster.View, now time.Time) {
	if x.last == nil { // nobody knows since when the present nodes have been there
		x.last, x.came = v, map[string]time.Time{}
	}
	_, olds, news := roster.Differing(x.last, v)
	x.last = v
	gone := make(map[string]uint64, len(olds))
	for _, m := range olds {
		gone[m.PID] = m.Inc
	}
	for _, m := range news {
		if gone[m.PID] != m.Inc {
			x.came[m.PID] = now
		}
		delete(gone, m.PID)
	}
	for pid := range gone {
		delete(x.came, pid)
	}
}

// coming returns how many nodes came recently and are not in the group, and until when the
// last of them is likely to join.
func (x *influx) coming(now time.Time, in func(pid string) bool) (n int, until time.Time) {
	for pid, came := range x.came {
		switch by := came.Add(roster.Soon); {
		case now.After(by):
			delete(x.came, pid)
		case !in(pid):
			n++
			if by.After(until) {
				until = by
			}
		}
	}
	return n, until
}
