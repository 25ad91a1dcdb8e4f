package lock

import (
	"context"
	"fmt"
	"time"

	"github.com/natsfabric/natsfabric/fabric"
	"github.com/natsfabric/natsfabric/internal/inside"
	"github.com/natsfabric/natsfabric/internal/lockrecord"
)

// A Holder is a process that holds a lock.
type Holder struct {
	PID   fabric.PID
	Slot  int
	Since time.Time // to the second, on the clock of the process that passed the lock on
}

// An Info describes one lock, for monitoring. It leaves out processes whose lease has expired. It may be out of date,
// so use [Locker.TryAcquire] to decide anything.
type Info struct {
	Name    string       // in a [Summary], bytes that are not UTF-8 are replaced by U+FFFD
	Limit   int          // the lowest limit among the holders and the first waiter; 0 if there are none
	Held    int          // the number of holders
	Waiting int          // the number of waiting requests
	Holders []Holder     // the first ten holders
	Next    []fabric.PID // the first ten processes that wait, in order
}

// A Summary describes the locks of a fabric, in a size that does not depend on their number.
type Summary struct {
	Names   int    // the number of locks that have a holder or a waiter
	Held    int    // the number of holders of all locks
	Waiting int    // the number of waiting requests for all locks
	Locks   []Info // the locks with the most waiters, and then those that have been held for longest
	// Unread is the number of locks that the other fields leave out, because [List] reads at most 1,000. It includes
	// locks that were released within the last second.
	Unread int
}

// Inspect reads the holders and waiters of the lock name. The node may be passive and have any role.
func Inspect(ctx context.Context, node *fabric.Node, name string) (Info, error) {
	if err := CheckName(name); err != nil {
		return Info{}, err
	}
	info, err := lockrecord.Inspect(ctx, inside.Host(node).Session.Bucket(), name)
	if err != nil {
		return Info{}, fmt.Errorf("inspect lock %q: %w", name, err)
	}
	return infoOf(info), nil
}

// List reads the locks that are in use, and describes at most limit of them. The node may be passive and have any role.
func List(ctx context.Context, node *fabric.Node, limit int) (Summary, error) {
	s, err := lockrecord.Summarize(ctx, inside.Host(node).Session.Bucket(), limit)
	if err != nil {
		return Summary{}, fmt.Errorf("list locks: %w", err)
	}
	summary := Summary{Names: s.Names, Held: s.Held, Waiting: s.Waiting, Unread: s.Unread}
	for _, info := range s.Locks {
		summary.Locks = append(summary.Locks, infoOf(info))
	}
	return summary, nil
}

func infoOf(in lockrecord.Info) Info {
	info := Info{Name: in.Name, Limit: in.Limit, Held: in.Held, Waiting: in.Waiting}
	for _, h := range in.Holders {
		info.Holders = append(info.Holders, Holder{fabric.PID(h.PID), h.Slot, h.Since})
	}
	for _, pid := range in.Next {
		info.Next = append(info.Next, fabric.PID(pid))
	}
	return info
}
