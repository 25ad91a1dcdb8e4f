package status

import (
	"context"
	"fmt"
	"math"
	"time"

	"github.com/natsfabric/natsfabric/fabric"
	"github.com/natsfabric/natsfabric/internal/coordination/record/lockrecord"
)

const (
	// maxListedLocks limits Locks.Busiest. Programs may use a lock for each order or upload.
	maxListedLocks = 20
	// lockWarningDelay is how long a lock may keep others waiting without a change of holder before it is reported.
	lockWarningDelay = 15 * time.Minute
)

// Locks summarizes the locks of package lock that are in use. Processes whose lease has expired are not counted. Its size
// does not depend on the number of locks, unless [Config].AllLocks is set, which lifts all the limits below.
type Locks struct {
	Names   int `json:"names"`   // locks that have a holder or a waiter
	Held    int `json:"held"`    // holders of all of them; a semaphore can have several
	Waiting int `json:"waiting"` // waiters for all of them
	// LongestWaitSince is when the oldest waiting request was made. It is zero if nobody waits.
	LongestWaitSince time.Time `json:"longest_wait_since,omitzero"`
	// Busiest lists up to 20 locks: those with the most waiters, and then those that have been held for longest.
	Busiest []Lock `json:"busiest"`
	// Uncounted is how many records were not read, because a snapshot reads about 20,000 at most,
	// and only 1000 if there are more or if it may not create a consumer. The other fields do not include
	// them. Some may belong to locks that were released within the last second.
	Uncounted int `json:"uncounted,omitempty"`

	contended []Lock // all that have waiters
}

// A Lock is a lock that has a holder or a waiter.
type Lock struct {
	Name    string       `json:"name"`  // any text; do not trust it as markup
	Limit   int          `json:"limit"` // how many holders it can have
	Held    int          `json:"held"`
	Waiting int          `json:"waiting"`
	Holders []LockHolder `json:"holders"` // up to 10
	Next    []fabric.PID `json:"next"`    // up to 10 waiting processes, in the order of the queue
	Waiters []LockWaiter `json:"waiters"` // up to 10, in the order of the queue
	// BlockedSince is since when the lock has had waiters without interruption, and no new holder. It is zero if nobody waits.
	BlockedSince time.Time `json:"blocked_since,omitzero"`
}

// A LockHolder is a process that holds a lock.
type LockHolder struct {
	PID     fabric.PID `json:"pid"`
	Since   time.Time  `json:"since"` // to the second
	Slot    int        `json:"slot"`
	Host    string     `json:"host,omitempty"`
	Process int        `json:"process,omitempty"` // the operating system's process ID on Host, if it is known
	Revoked bool       `json:"revoked,omitempty"` // it has been asked to release the lock
}

// A LockWaiter is a request that waits for a lock.
type LockWaiter struct {
	PID     fabric.PID `json:"pid"`
	Since   time.Time  `json:"since,omitzero"` // to the second; zero for a process of a release that does not record it
	Host    string     `json:"host,omitempty"`
	Process int        `json:"process,omitempty"` // the operating system's process ID on Host, if it is known
	Backlog int        `json:"backlog,omitempty"` // further requests that wait behind it in the same process
}

// ReadLock returns one lock with all its holders and waiters. If the lock is free, only Name is set, and the lists are empty.
func ReadLock(ctx context.Context, name string, cfg Config) (_ Lock, err error) {
	defer cfg.beginCall(ctx).Explain(&err)

	r, err := cfg.newReader()
	if err != nil {
		return Lock{}, err
	}
	info, err := lockrecord.Inspect(ctx, r.bucket, name)
	if err != nil {
		return Lock{}, fmt.Errorf("lock %q of %s/%s: %w", name, r.cfg.Cluster, r.cfg.Env, publicError(err))
	}
	return lockOf(info, math.MaxInt), nil
}

// readLocks reads the locks that are in use. It takes one request if there are none.
func (r *reader) readLocks(ctx context.Context) (Locks, error) {
	maxRead, maxListed, maxShown := lockrecord.MaxRead, maxListedLocks, lockrecord.MaxShown
	if r.cfg.AllLocks {
		maxRead, maxListed, maxShown = math.MaxInt, math.MaxInt, math.MaxInt
	}
	summary, err := lockrecord.Summarize(ctx, r.bucket, maxRead)
	if err != nil {
		return Locks{Busiest: []Lock{}}, err
	}
	locks := Locks{Names: len(summary.Locks), Held: summary.Held, Waiting: summary.Waiting, Busiest: []Lock{}, Uncounted: summary.Unread}
	for i, info := range summary.Locks {
		l := lockOf(info, maxShown)
		if i < maxListed {
			locks.Busiest = append(locks.Busiest, l)
		}
		if info.Waiting == 0 {
			continue
		}
		locks.contended = append(locks.contended, l)
		if locks.LongestWaitSince.IsZero() || info.LongestWaitSince.Before(locks.LongestWaitSince) {
			locks.LongestWaitSince = info.LongestWaitSince
		}
	}
	return locks, nil
}

// lockOf converts info, and keeps at most limit holders and limit waiters.
func lockOf(info lockrecord.Info, limit int) Lock {
	l := Lock{
		Name: info.Name, Limit: info.Limit, Held: len(info.Holders), Waiting: info.Waiting, BlockedSince: info.BlockedSince,
		Holders: []LockHolder{}, Next: []fabric.PID{}, Waiters: []LockWaiter{},
	}
	for _, h := range info.Holders[:min(len(info.Holders), limit)] {
		l.Holders = append(l.Holders, LockHolder{PID: fabric.PID(h.PID), Since: h.Time(), Slot: h.Slot, Host: h.Host, Process: h.OSPID, Revoked: h.Revoked})
	}
	for _, pid := range info.NextPIDs(limit) {
		l.Next = append(l.Next, fabric.PID(pid))
	}
	for _, w := range info.Waiters[:min(len(info.Waiters), limit)] {
		l.Waiters = append(l.Waiters, LockWaiter{PID: fabric.PID(w.PID), Since: w.Time(), Host: w.Host, Process: w.OSPID, Backlog: w.Backlog})
	}
	return l
}

// checkLocks reports the locks that have kept others waiting for a long time.
func (f *Fabric) checkLocks() {
	for _, l := range f.Locks.contended {
		blocked := f.Time.Sub(l.BlockedSince)
		if len(l.Holders) == 0 || blocked <= lockWarningDelay {
			continue
		}
		h := l.Holders[0]
		p := Problem{Severity: Warning, Lock: l.Name, PID: h.PID, Fix: "if its holder hangs, ask it to finish: " + f.command("lock revoke %s", l.Name)}
		if h.Revoked {
			p.Fix = fmt.Sprintf("stop %s%s, which was asked to release the lock and has not", h.PID, onHost(h.Host))
		}
		f.addProblem(CodeLockBlocked, p, f.command("lock show %s", l.Name), "lock %q has kept others waiting for %s, held by %s%s", l.Name, ago(blocked), h.PID, onHost(h.Host))
	}
}
