// Package lockrecord is the stored form of the locks of package lock: one record for each name that is in use, with
// its holders and waiters. It also reads these records for monitoring.
package lockrecord

import (
	"cmp"
	"crypto/sha256"
	"encoding/hex"
	"slices"
	"strings"
	"time"

	"github.com/natsfabric/natsfabric/internal/kv"
	"github.com/natsfabric/natsfabric/internal/names"
	"github.com/natsfabric/natsfabric/internal/protocol/bucketkey"
)

// MaxEntries limits the entries of one record, so that it stays far below [kv.MaxRecord].
const MaxEntries = 1000

// EmptyTTL is the TTL of a record without entries. No other record expires.
const EmptyTTL = time.Second

// hashBytes is the length of the hash in a key. Two names with the same hash would share a lock, which is safe.
const hashBytes = 16

// Key returns the bucket's key for the lock name. Names are hashed because they may contain any byte.
func Key(name string) string {
	sum := sha256.Sum256([]byte(name))
	return bucketkey.Lock(hex.EncodeToString(sum[:hashBytes]))
}

// IsKey reports whether key could be a result of [Key].
func IsKey(key string) bool {
	hash, ok := bucketkey.LockHashOf(key)
	return ok && len(hash) == 2*hashBytes && strings.Trim(hash, "0123456789abcdef") == ""
}

// A Record is the state of one lock.
type Record struct {
	Key  string `json:"key"`
	Name string `json:"name,omitempty"` // only for display
	// First is the revision at which the key was created. It is not stored in that revision itself.
	First uint64 `json:"first,omitempty"`
	// Queued is since when the lock has had waiters without interruption, in Unix seconds. It is only for display.
	Queued int64 `json:"queued,omitempty"`
	// Entries has the holders, and then the waiters in the order of their arrival.
	Entries []Entry `json:"entries,omitempty"`
}

// An Owner is one incarnation of a PID.
type Owner struct {
	PID string
	Inc uint64
}

// An Entry is one request for a lock. It holds the lock if it has a slot.
type Entry struct {
	Owner
	ID    uint64 // unique among all requests of the owner
	Limit int    // the number of holders that the request allows
	Slot  int    // from 1 to Limit; 0 for a waiter
	// Arrival orders the waiters. It is the record's revision at the time of the request, minus First. So a request
	// keeps its place if it is written late, after a conflict or after waiting in its own node.
	Arrival uint64
	Backlog int   // further requests of the owner that wait in its own memory; only for display
	Since   int64 // when the slot was assigned or the waiter's request was made, in Unix seconds on the writer's clock; only for display
}

// Parse parses the record in e. An absent or deleted key gives a record without entries. The error is a
// [*kv.ForeignError].
func Parse(e kv.Entry) (r Record, err error) {
	if e.Value == nil {
		return Record{Key: e.Key}, nil
	}
	r, err = decode(e.Value)
	if err != nil || r.Key != e.Key || r.First > e.Rev || !r.valid() {
		return Record{}, &kv.ForeignError{Key: e.Key}
	}
	r.First = cmp.Or(r.First, e.Rev)
	return r, nil
}

func (r Record) valid() bool {
	holders := len(r.Holders())
	for i, e := range r.Entries {
		if names.CheckPID(e.PID) != nil || e.Inc == 0 || e.Limit < 1 || e.Slot > e.Limit || i >= holders && e.Slot != 0 {
			return false
		}
	}
	return len(r.Entries) <= MaxEntries
}

// Write returns the compare-and-set that replaces the record at revision with r.
func (r Record) Write(revision uint64) kv.Write {
	w := kv.Write{Key: r.Key, Value: r.Encode(), GuardRev: revision}
	if len(r.Entries) == 0 {
		w.TTL = EmptyTTL
	}
	return w
}

// Holders returns the entries that have a slot.
func (r Record) Holders() []Entry {
	if i := slices.IndexFunc(r.Entries, func(e Entry) bool { return e.Slot == 0 }); i >= 0 {
		return r.Entries[:i]
	}
	return r.Entries
}

// Find returns the entry of a request.
func (r Record) Find(o Owner, id uint64) (Entry, bool) {
	for _, e := range r.Entries {
		if e.ID == id && e.Owner == o {
			return e, true
		}
	}
	return Entry{}, false
}

// Enqueue adds the waiter e behind all holders, and behind all waiters that did not arrive later.
func (r *Record) Enqueue(e Entry) {
	at := len(r.Entries)
	for at > 0 && r.Entries[at-1].Slot == 0 && r.Entries[at-1].Arrival > e.Arrival {
		at--
	}
	r.Entries = slices.Insert(r.Entries, at, e)
}

// HasRoom reports whether a new request with this limit would get a slot at once, without overtaking a waiter.
func (r Record) HasRoom(limit int) bool {
	for _, e := range r.Entries {
		limit = min(limit, e.Limit)
	}
	return len(r.Entries) < limit
}

// AssignSlots gives the lowest free slots to the first waiters, as long as neither their own limit nor that of a
// holder is exceeded.
func (r *Record) AssignSlots(now time.Time) {
	var used [MaxEntries + 1]bool
	limit, free := MaxEntries, 1
	for i := range r.Entries {
		e := &r.Entries[i]
		limit = min(limit, e.Limit)
		if e.Slot == 0 {
			if i >= limit {
				return
			}
			for used[free] {
				free++
			}
			e.Slot, e.Since = free, max(now.Unix(), 0)
		}
		if e.Slot < len(used) {
			used[e.Slot] = true
		}
	}
}
