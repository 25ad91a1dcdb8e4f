package lock

import (
	"context"
	"fmt"
	"math"
	"time"

	"github.com/natsfabric/natsfabric/fabric"
	"github.com/natsfabric/natsfabric/internal/coordination/inside"
	"github.com/natsfabric/natsfabric/internal/coordination/outage"
	"github.com/natsfabric/natsfabric/internal/coordination/record/lockrecord"
)

// A Holder is a process that holds a lock.
type Holder struct {
	PID     fabric.PID
	Slot    int
	Since   time.Time // to the second, on the clock of the process that passed the lock on
	Host    string
	Process int  // the operating system's process ID on Host; 0 if it is not known
	Revoked bool // [Revoke] has asked it to release the lock
}

// A Waiter is a request that waits for a lock.
type Waiter struct {
	PID     fabric.PID
	Since   time.Time // to the second, on that process's clock; zero if it runs a release that does not record the time
	Host    string
	Process int // the operating system's process ID on Host; 0 if it is not known
	Backlog int // the number of further requests that wait behind it in the same process
}

// An Info describes one lock, for monitoring. It leaves out processes whose lease has expired. It may be out of date,
// so use [Locker.TryAcquire] to decide anything.
type Info struct {
	Name    string       // in a [Summary], bytes that are not UTF-8 are replaced by U+FFFD
	Limit   int          // the lowest limit among the holders and the first waiter; 0 if there are none
	Held    int          // the number of holders
	Waiting int          // the number of waiting requests
	Holders []Holder     // in a [Summary], only the first ten
	Next    []fabric.PID // the first ten processes that wait, in order
	Waiters []Waiter     // in order; in a [Summary], only the first ten
}

// A Summary describes the locks of a fabric, in a size that does not depend on their number.
type Summary struct {
	Names   int    // the number of locks that have a holder or a waiter
	Held    int    // the number of holders of all locks
	Waiting int    // the number of waiting requests for all locks
	Locks   []Info // the locks with the most waiters, and then those that have been held for longest
	// Unread is the number of locks that the other fields leave out, because [List] has not read them. It includes
	// locks that were released within the last second.
	Unread int
}

// Inspect reads the holders and waiters of the lock name. The node may be passive and have any role.
func Inspect(ctx context.Context, node *fabric.Node, name string) (_ Info, err error) {
	defer inside.Host(node).Outage.Begin(ctx, outage.NoEffect).Explain(&err)

	if err := CheckName(name); err != nil {
		return Info{}, err
	}
	info, err := lockrecord.Inspect(ctx, inside.Host(node).Session.Bucket(), name)
	if err != nil {
		return Info{}, fmt.Errorf("inspect lock %q: %w", name, err)
	}
	return infoOf(info, math.MaxInt), nil
}

// List describes at most limit of the locks that are in use. List reads at least 1,000 locks, or as
// many as limit says if limit is higher. The node may be passive and have any role.
func List(ctx context.Context, node *fabric.Node, limit int) (_ Summary, err error) {
	defer inside.Host(node).Outage.Begin(ctx, outage.NoEffect).Explain(&err)

	s, err := lockrecord.Summarize(ctx, inside.Host(node).Session.Bucket(), max(limit, lockrecord.MaxRead))
	if err != nil {
		return Summary{}, fmt.Errorf("list locks: %w", err)
	}
	summary := Summary{Names: len(s.Locks), Held: s.Held, Waiting: s.Waiting, Unread: s.Unread}
	for _, info := range first(s.Locks, max(limit, 0)) {
		summary.Locks = append(summary.Locks, infoOf(info, lockrecord.MaxShown))
	}
	return summary, nil
}

// infoOf converts in, and keeps at most limit holders and limit waiters.
func infoOf(in lockrecord.Info, limit int) Info {
	info := Info{Name: in.Name, Limit: in.Limit, Held: len(in.Holders), Waiting: in.Waiting, Holders: holdersOf(first(in.Holders, limit))}
	for _, pid := range in.NextPIDs(lockrecord.MaxShown) {
		info.Next = append(info.Next, fabric.PID(pid))
	}
	for _, w := range first(in.Waiters, limit) {
		info.Waiters = append(info.Waiters, Waiter{PID: fabric.PID(w.PID), Since: w.Time(), Host: w.Host, Process: w.OSPID, Backlog: w.Backlog})
	}
	return info
}

func holdersOf(requests []lockrecord.Request) (holders []Holder) {
	for _, h := range requests {
		holders = append(holders, holderOf(h))
	}
	return holders
}

func holderOf(h lockrecord.Request) Holder {
	return Holder{PID: fabric.PID(h.PID), Slot: h.Slot, Since: h.Time(), Host: h.Host, Process: h.OSPID, Revoked: h.Revoked}
}

func first[T any](list []T, n int) []T { return list[:min(len(list), n)] }
