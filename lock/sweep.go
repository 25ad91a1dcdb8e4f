package lock

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"time"

	"github.com/natsfabric/natsfabric/internal/bucketkey"
	"github.com/natsfabric/natsfabric/internal/kv"
	"github.com/natsfabric/natsfabric/internal/lockrecord"
	"github.com/natsfabric/natsfabric/internal/pause"
)

const (
	firstSweepDelay = 10 * time.Second // a process that exits sooner could not finish a sweep
	sweepInterval   = time.Minute
	sweepMarkerTTL  = sweepInterval - 5*time.Second // so that it has expired when its writer sweeps again
	sweepKeyDelay   = 2 * time.Millisecond          // between two keys, to spread the load
	// After a reconnect, a node waits between one and two times reconnectSweepDelay, so that the other nodes are back,
	// and one node's marker stops the rest.
	reconnectSweepDelay = time.Second
)

// sweepLoop removes the entries of crashed processes from locks that nobody requests again. It also sweeps after a
// reconnect, because a crash of the server may have brought released locks back.
func (m *manager) sweepLoop(ctx context.Context) {
	for delay := firstSweepDelay; ; delay = sweepInterval {
		select {
		case <-ctx.Done():
			return
		case <-time.After(delay):
		case <-m.bucket.ResyncRequested():
			_ = pause.For(ctx, reconnectSweepDelay+rand.N(reconnectSweepDelay))
		}
		if err := m.sweep(ctx); err != nil && ctx.Err() == nil {
			m.host.Logger.Debug("cannot clean up the locks of crashed processes: retrying later", "pid", m.session.PID(), "err", err)
		}
	}
}

// sweep checks all locks that this node does not use, and removes the pages that crashed writers have left, unless
// another node has started to do so within the interval. It writes nothing if there are no such locks and no pages.
func (m *manager) sweep(ctx context.Context) error {
	marker, err := m.bucket.Get(ctx, bucketkey.LockSweep)
	if err != nil || marker.Value != nil {
		return err
	}
	keys, err := m.bucket.Keys(ctx, bucketkey.AllLocks)
	m.mu.Lock()
	keys = slices.DeleteFunc(keys, func(key string) bool { return m.workers[key] != nil || !lockrecord.IsKey(key) })
	m.mu.Unlock()
	marked := false
	for i := 0; i < len(keys) && err == nil; i++ {
		var e kv.Entry
		e, err = m.bucket.Get(ctx, keys[i])
		if record, _ := lockrecord.Parse(e); len(record.Entries) > 0 { // doctor reports a foreign record
			if !marked {
				err = m.markSweep(ctx, marker)
				marked = true
			}
			if err == nil {
				err = m.sweepRecord(ctx, record)
			}
		}
		_ = pause.For(ctx, sweepKeyDelay) // the next read fails if ctx has ended
	}
	if err == nil {
		keys, err = m.bucket.Keys(ctx, bucketkey.AllLockPages)
	}
	if err == nil && len(keys) > 0 { // a fabric of guests has no coordinator that would remove them
		if !marked {
			err = m.markSweep(ctx, marker)
		}
		if err == nil {
			err = m.bucket.Sweep(ctx)
		}
	}
	if errors.Is(err, kv.ErrRefused) {
		return nil // another node is sweeping
	}
	return err
}

// markSweep creates the marker that keeps other nodes from sweeping. old is the absent marker.
func (m *manager) markSweep(ctx context.Context, old kv.Entry) error {
	_, err := m.bucket.Put(ctx, kv.Write{Key: old.Key, Value: fmt.Appendf(nil, `{"key":%q}`, old.Key), GuardRev: old.Rev, TTL: sweepMarkerTTL})
	return err
}

// sweepRecord has a worker remove the entries of crashed processes. It signals live holders, for the reasons in
// stale_entry.go.
func (m *manager) sweepRecord(ctx context.Context, record lockrecord.Record) error {
	ended, err := m.liveness.endExpired(ctx, record.Entries)
	own := slices.ContainsFunc(record.Entries, func(e lockrecord.Entry) bool { return e.PID == m.session.PID() })
	if ended || own {
		m.refresh(record.Key)
	} else {
		m.notify(record.Entries[0].PID, record.Key)
	}
	return err
}
