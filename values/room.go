package values

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync/atomic"
	"time"

	"github.com/nats-io/nuid"

	"github.com/natsfabric/natsfabric/fabric"
	"github.com/natsfabric/natsfabric/internal/base/pause"
	"github.com/natsfabric/natsfabric/internal/coordination/lease"
	"github.com/natsfabric/natsfabric/internal/coordination/record/valuerecord"
	"github.com/natsfabric/natsfabric/internal/kv"
	"github.com/natsfabric/natsfabric/internal/protocol/bucketkey"
)

const (
	// maxShortValue is the largest value that never needs pages, even with the longest names.
	maxShortValue = 1800
	// markerTTL is the shortest TTL that the server allows, and expiryTimeout is how long it
	// may take to remove a marker.
	markerTTL     = time.Second
	expiryTimeout = 3 * markerTTL
	// searchTTL is how long a search for deleted keys is trusted. A crash of the server can bring
	// back records that it has not seen.
	searchTTL = time.Minute
)

// A room keeps the writes of one set within the limits, and frees its deleted keys when it is full.
type room struct {
	store   *store
	session *lease.Session
	growth  chan struct{} // that of nodeState
	spare   *allowance    // that of nodeState
	freeing atomic.Bool   // the markers of a sweep are being written, or have not expired yet

	// The set had no deleted key up to revision searchedRev. growth guards both fields.
	searchedRev uint64
	searchedAt  time.Time
}

// A roomNeed describes a write.
type roomNeed struct {
	newKey        bool // the key has no record
	oldSize, size int  // of the value
}

func (n roomNeed) grows() bool { return n.newKey || n.size > n.oldSize }

// acquire returns when there is room for a write, after which the caller must call release. A node
// makes one write at a time that needs more room than its [allowance], so that the limits hold in a
// burst. If the error does not wrap [ErrFull], a retry may succeed.
func (m *room) acquire(ctx context.Context, need roomNeed) (release func(), err error) {
	replacesByShort := !need.newKey && need.size <= maxShortValue
	if replacesByShort && (!need.grows() || m.spare.spend(int64(need.size-need.oldSize))) {
		return func() {}, nil
	}

	select {
	case m.growth <- struct{}{}:
	case <-ctx.Done():
		return nil, context.Cause(ctx)
	}
	release = func() { <-m.growth }

	err = m.check(ctx, need)
	if errors.Is(err, ErrFull) {
		if err = m.freeDeleted(ctx); err == nil { // markers may have expired meanwhile
			err = m.check(ctx, need)
		}
	}
	if err != nil {
		release()
		return nil, err
	}
	return release, nil
}

func (m *room) check(ctx context.Context, need roomNeed) error {
	use, err := m.store.values.Usage(ctx, bucketkey.ValueSet(m.store.name))
	if err != nil {
		return err
	}
	if need.newKey && use.Keys >= valuerecord.MaxKeys { // only now do the few other records matter
		others, err := m.store.values.Usage(ctx, bucketkey.ValueSetRecords(m.store.name))
		if err != nil {
			return err
		}
		use.Keys -= others.Keys
	}

	// The second half of the space below Grow is as large as the allowances of 64 nodes.
	limits := valuerecord.LimitsOf(use.Capacity)
	if use.Bytes < limits.Grow/2 {
		m.spare.grant(limits.Value)
	}

	const advice = "delete values, or raise the limit of the bucket or the account if it has one"
	switch {
	case need.newKey && use.Keys >= valuerecord.MaxKeys:
		return fmt.Errorf("%w: the set has %d keys; delete some, or use several sets", ErrFull, use.Keys)
	case need.grows() && use.Bytes >= limits.Grow, use.Bytes >= limits.Replace:
		return fmt.Errorf("%w: the bucket holds %d bytes, and the rest is kept for leases; %s", ErrFull, use.Bytes, advice)
	case int64(need.size) > limits.Value:
		return fmt.Errorf("%w: %w: the bucket allows values of %d bytes; raise its limit", ErrFull, fabric.ErrTooLarge, limits.Value)
	}
	return nil
}

// freeDeleted returns nil if the set has no deleted keys, and errFreeing if they will expire soon.
func (m *room) freeDeleted(ctx context.Context) error {
	if m.freeing.Load() {
		return errFreeing
	}

	// A set that stays full must not be read whole for each refused write.
	for time.Since(m.searchedAt) < searchTTL {
		e, found, err := m.store.bucket.Next(ctx, bucketkey.ValueSet(m.store.name), m.searchedRev+1)
		if err != nil || !found {
			return err
		}
		_, _, isValue := bucketkey.SplitSharedValue(e.Key)
		if r, err := valuerecord.Parse(e); isValue && err == nil && !r.Exists {
			break
		}
		m.searchedRev = e.Rev
	}
	m.searchedAt = time.Time{}
	return m.sweep(ctx)
}

// A freedUpdate replaces the stored record of freed keys for one form of keys.
type freedUpdate struct {
	old  kv.Entry
	next *valuerecord.Freed
}

// sweep is freeDeleted by reading the whole set. It stores each [valuerecord.Freed] that covers
// deleted keys, and only then lets their tombstones expire.
func (m *room) sweep(ctx context.Context) error {
	storedFreed, entries, horizon, err := m.readWholeSet(ctx)
	if err != nil {
		return err
	}

	var updates []freedUpdate
	var expiring []kv.Entry
	hasDeleted := false
	for _, stored := range storedFreed {
		freed, err := valuerecord.ParseFreed(stored)
		if err != nil {
			return err
		}
		next, deleted := freed.Next(entries, horizon, nuid.Next())
		hasDeleted = hasDeleted || len(deleted) > 0

		deleted = slices.DeleteFunc(deleted, func(e kv.Entry) bool { return e.Value == nil && m.store.bucket.Age(e) < expiryTimeout })
		if len(deleted) > 0 { // otherwise the markers of another node are about to expire
			updates = append(updates, freedUpdate{old: stored, next: next})
			expiring = append(expiring, deleted...)
		}
	}
	if !hasDeleted {
		m.searchedRev, m.searchedAt = horizon, time.Now()
		return nil
	}

	if err := m.storeFreed(ctx, updates); err != nil {
		return err
	}
	m.freeing.Store(true)
	m.session.Go(func(ctx context.Context) { m.expire(ctx, expiring) })
	return errFreeing
}

// readWholeSet returns the set's records of freed keys, and the records of all keys that had one at
// the revision horizon, which is not below the revision of the former.
func (m *room) readWholeSet(ctx context.Context) (freed, entries []kv.Entry, horizon uint64, err error) {
	s := m.store
	if err := s.values.ConfirmLeader(ctx); err != nil {
		return nil, nil, 0, err
	}
	absence := s.values.BeginRead()
	freedKeys := bucketkey.FreedValues(s.name)
	freed, err = s.bucket.GetAll(ctx, freedKeys)
	if err != nil {
		return nil, nil, 0, err
	}

	keys, horizon, err := s.values.Keys(ctx, bucketkey.ValueSet(s.name))
	if err != nil {
		return nil, nil, 0, err
	}
	if slices.ContainsFunc(freed, func(e kv.Entry) bool { return e.Rev > horizon }) {
		return nil, nil, 0, errors.New("the list of keys is stale")
	}
	entries, err = s.bucket.GetAll(ctx, slices.DeleteFunc(keys, func(key string) bool { return slices.Contains(freedKeys, key) }))
	if err != nil {
		return nil, nil, 0, err
	}

	// The sweep would delete a key that the list lacks because a move has not copied it yet.
	return freed, entries, horizon, absence.Confirm(ctx)
}

// storeFreed applies the updates. Their records can be long, and the bucket is nearly full, so a
// key that expires lets only one node at a time try.
func (m *room) storeFreed(ctx context.Context, updates []freedUpdate) error {
	if len(updates) == 0 {
		return nil
	}
	turn := valuerecord.Record{Key: bucketkey.ValueSweep(m.store.name), PID: m.session.PID()}
	_, err := m.store.bucket.Put(ctx, kv.Write{Key: turn.Key, Value: turn.Encode(), TTL: expiryTimeout})
	if errors.Is(err, kv.ErrRefused) {
		m.freeing.Store(true)
		m.session.Go(func(ctx context.Context) { m.expire(ctx, nil) })
	}
	if err != nil {
		return err
	}

	for _, update := range updates {
		if _, err := m.store.values.Replace(ctx, update.old, update.next.Encode(), ""); err != nil {
			return err
		}
	}
	return nil
}

// expire replaces each tombstone by a marker with a TTL, unless its key has been written again.
// What it leaves after an error is freed by the next sweep.
func (m *room) expire(ctx context.Context, deleted []kv.Entry) {
	defer m.freeing.Store(false)
	_ = kv.Each(ctx, len(deleted), func(ctx context.Context, i int) error {
		_, err := m.store.bucket.Put(ctx, kv.Write{Key: deleted[i].Key, GuardRev: deleted[i].Rev, Absent: true, TTL: markerTTL})
		if errors.Is(err, kv.ErrRefused) || errors.Is(err, kv.ErrBusy) {
			return nil
		}
		return err
	})
	pause.For(ctx, 2*markerTTL)
}
