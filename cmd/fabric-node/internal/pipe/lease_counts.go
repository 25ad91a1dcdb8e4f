package pipe

import (
	"sync"
	"sync/atomic"
	"time"

	"github.com/natsfabric/natsfabric/internal/coordination/lease"
)

// leaseCounts counts grants by their lease. Thousands of grants share one or two leases, so the
// time left is known without visiting the grants.
//
// It has its own lock, because the timer that kills the program must not wait for bridge.mu. When a
// lease is lost, a goroutine for each grant queues for that one.
type leaseCounts struct {
	mu     sync.Mutex
	byRole map[role]map[validity]int // the zero role has the grants of all roles; no count is 0
}

// add changes the number of grants that r has under a lease.
func (l *leaseCounts) add(r role, until validity, delta int) {
	l.mu.Lock()
	defer l.mu.Unlock()
	for _, key := range []role{r, {}} {
		counts := l.byRole[key]
		if counts == nil {
			counts = map[validity]int{}
			l.byRole[key] = counts
		}

		counts[until] += delta
		if counts[until] == 0 {
			delete(counts, until)
		}
		if len(counts) == 0 {
			delete(l.byRole, key)
		}
	}
}

// shortest returns the least time that any lease of r has left, and whether r has a lease.
func (l *leaseCounts) shortest(r role) (left time.Duration, has bool) {
	l.mu.Lock()
	defer l.mu.Unlock()
	for until := range l.byRole[r] {
		if now := until.TimeLeft(); !has || now < left {
			left = now
		}
		has = true
	}
	return left, has
}

// validityOf returns the validity of the grants under hold. Equal holds have equal validities.
func (b *bridge) validityOf(hold *lease.Hold) validity {
	if b.app.LeaseReads == nil {
		return hold
	}
	return countedHold{hold: hold, reads: b.app.LeaseReads}
}

// A countedHold counts how often it is read, for cli.App.LeaseReads.
type countedHold struct {
	hold  *lease.Hold
	reads *atomic.Int64
}

func (h countedHold) TimeLeft() time.Duration {
	h.reads.Add(1)
	return h.hold.TimeLeft()
}
