package lockrecord

import (
	"cmp"
	"context"
	"errors"
	"maps"
	"slices"
	"sync"
	"time"

	"github.com/natsfabric/natsfabric/internal/kv"
	"github.com/natsfabric/natsfabric/internal/lease"
)

const (
	// MaxRead is how many records [Summarize] reads at most.
	MaxRead = 1000
	// MaxShown is how many holders, and how many waiters, an [Info] names at most.
	MaxShown = 10
)

// A Holder is a process that holds a lock.
type Holder struct {
	PID   string    `json:"pid"`
	Slot  int       `json:"slot"`
	Since time.Time `json:"since"` // to the second, on the clock of the process that passed the lock on
}

// An Info describes one lock. It leaves out processes whose lease has expired.
type Info struct {
	Name    string   `json:"name"`  // bytes that are not UTF-8 are replaced by U+FFFD
	Limit   int      `json:"limit"` // the lowest limit among the holders and the first waiter
	Held    int      `json:"held"`
	Waiting int      `json:"waiting"`
	Holders []Holder `json:"holders"` // the first MaxShown
	Next    []string `json:"next"`    // the PIDs of the first MaxShown waiting processes, in order
}

// A Summary describes the locks of a fabric, in a size that does not depend on their number.
type Summary struct {
	Names   int    `json:"names"` // locks that have a holder or a waiter
	Held    int    `json:"held"`
	Waiting int    `json:"waiting"`
	Locks   []Info `json:"locks"` // those with the most waiters, and then those held for longest
	// Unread is the number of records beyond MaxRead. The other fields do not include them. Some of them may belong
	// to locks that were released within the last second.
	Unread int `json:"unread,omitempty"`
}

// Inspect reads the lock name. If it has neither a holder nor a waiter, only Name is set.
func Inspect(ctx context.Context, b *kv.Bucket, name string) (Info, error) {
	e, err := b.Get(ctx, Key(name))
	if err != nil && !errors.Is(err, kv.ErrNoBucket) {
		return Info{}, err
	}
	r, err := Parse(e)
	if err != nil {
		return Info{}, err
	}
	alive, err := readAlive(ctx, b, []Record{r})
	info := r.describe(alive)
	info.Name = name
	return info, err
}

// Summarize reads the locks, and describes at most limit of them. It skips records that natsfabric did not write.
func Summarize(ctx context.Context, b *kv.Bucket, limit int) (Summary, error) {
	s := Summary{Locks: []Info{}}
	keys, err := b.Keys(ctx, lease.Locks)
	if err != nil && !errors.Is(err, kv.ErrNoBucket) {
		return s, err
	}
	slices.Sort(keys) // so that successive calls read the same sample
	s.Unread = max(len(keys)-MaxRead, 0)
	entries, err := b.GetAll(ctx, keys[:len(keys)-s.Unread])
	if err != nil {
		return s, err
	}
	var records []Record
	for _, e := range entries {
		if r, err := Parse(e); err == nil {
			records = append(records, r)
		}
	}
	alive, err := readAlive(ctx, b, records)
	if err != nil {
		return s, err
	}
	for _, r := range records {
		if info := r.describe(alive); info.Held+info.Waiting > 0 {
			s.Names, s.Held, s.Waiting = s.Names+1, s.Held+info.Held, s.Waiting+info.Waiting
			s.Locks = append(s.Locks, info)
		}
	}
	slices.SortFunc(s.Locks, func(a, b Info) int {
		return cmp.Or(cmp.Compare(b.Waiting, a.Waiting), a.heldSince().Compare(b.heldSince()), cmp.Compare(a.Name, b.Name))
	})
	s.Locks = slices.Clone(s.Locks[:min(len(s.Locks), max(limit, 0))])
	return s, nil
}

func (i Info) heldSince() time.Time {
	if len(i.Holders) == 0 {
		return time.Time{}
	}
	return i.Holders[0].Since
}

// readAlive reads which owners in records are [lease.Alive].
func readAlive(ctx context.Context, b *kv.Bucket, records []Record) (map[Owner]bool, error) {
	pids := map[string]bool{}
	for _, r := range records {
		for _, e := range r.Entries {
			pids[e.PID] = true
		}
	}
	list, alive := slices.Collect(maps.Keys(pids)), map[Owner]bool{}
	var mu sync.Mutex // guards alive
	err := kv.Each(ctx, len(list), func(ctx context.Context, i int) error {
		session, ok, err := lease.AliveAs(ctx, b, list[i])
		mu.Lock()
		defer mu.Unlock()
		alive[Owner{list[i], session.Inc}] = ok
		return err
	})
	return alive, err
}

func (r Record) describe(alive map[Owner]bool) Info {
	info := Info{Name: r.Name, Holders: []Holder{}, Next: []string{}}
	for _, e := range r.Entries {
		if !alive[e.Owner] {
			continue
		}
		if e.Slot != 0 || len(info.Next) == 0 {
			info.Limit = min(cmp.Or(info.Limit, e.Limit), e.Limit)
		}
		info.Waiting += e.Backlog
		if e.Slot == 0 {
			info.Waiting++
			if len(info.Next) < MaxShown && !slices.Contains(info.Next, e.PID) {
				info.Next = append(info.Next, e.PID)
			}
			continue
		}
		info.Held++
		if len(info.Holders) < MaxShown {
			info.Holders = append(info.Holders, Holder{e.PID, e.Slot, time.Unix(e.Since, 0).UTC()})
		}
	}
	return info
}
