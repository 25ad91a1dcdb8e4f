package status

import (
	"context"
	"time"

	"github.com/natsfabric/natsfabric/fabric"
	"github.com/natsfabric/natsfabric/internal/lockrecord"
)

// maxListedLocks limits Locks.Busiest. Programs may use a lock for each order or upload.
const maxListedLocks = 20

// Locks summarizes the locks of package lock that are in use. Its size does not depend on their number. Processes whose
// lease has expired are not counted.
type Locks struct {
	Names   int `json:"names"`   // locks that have a holder or a waiter
	Held    int `json:"held"`    // holders of all of them; a semaphore can have several
	Waiting int `json:"waiting"` // waiters for all of them
	// Busiest lists up to 20 locks: those with the most waiters, and then those that have been held for longest.
	Busiest []Lock `json:"busiest"`
	// Uncounted is how many records were not read, because a snapshot reads at most 1000. The other fields do not include
	// them. Some may belong to locks that were released within the last second.
	Uncounted int `json:"uncounted,omitempty"`
}

// A Lock is a lock that has a holder or a waiter.
type Lock struct {
	Name    string       `json:"name"`  // any text; do not trust it as markup
	Limit   int          `json:"limit"` // how many holders it can have
	Held    int          `json:"held"`
	Waiting int          `json:"waiting"`
	Holders []LockHolder `json:"holders"` // up to 10
	Next    []fabric.PID `json:"next"`    // up to 10 waiting processes, in the order of the queue
}

// A LockHolder is a process that holds a lock.
type LockHolder struct {
	PID   fabric.PID `json:"pid"`
	Since time.Time  `json:"since"` // to the second
}

// readLocks reads the locks that are in use. It takes one request if there are none.
func (r *reader) readLocks(ctx context.Context) (Locks, error) {
	summary, err := lockrecord.Summarize(ctx, r.bucket, maxListedLocks)
	if err != nil {
		return Locks{Busiest: []Lock{}}, err
	}
	locks := Locks{Names: summary.Names, Held: summary.Held, Waiting: summary.Waiting, Busiest: []Lock{}, Uncounted: summary.Unread}
	for _, info := range summary.Locks {
		l := Lock{Name: info.Name, Limit: info.Limit, Held: info.Held, Waiting: info.Waiting, Holders: []LockHolder{}, Next: []fabric.PID{}}
		for _, h := range info.Holders {
			l.Holders = append(l.Holders, LockHolder{fabric.PID(h.PID), h.Since})
		}
		for _, pid := range info.Next {
			l.Next = append(l.Next, fabric.PID(pid))
		}
		locks.Busiest = append(locks.Busiest, l)
	}
	return locks, nil
}
