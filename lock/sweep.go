package lock

import (
	"context"
	"slices"

	"github.com/natsfabric/natsfabric/internal/coordination/locksweep"
	"github.com/natsfabric/natsfabric/internal/coordination/record/lockrecord"
	"github.com/natsfabric/natsfabric/internal/protocol/bucketkey"
)

// sweepLoop cleans up the locks that this node does not use, in turn with the other nodes that use locks.
func (m *manager) sweepLoop(ctx context.Context) {
	sweeper := locksweep.Sweeper{
		Session: m.session, Logger: m.host.Logger, Marker: bucketkey.LockSweep, InUse: m.hasWorker, OnHeld: m.remindOwner,
	}
	sweeper.Run(ctx)
}

func (m *manager) hasWorker(key string) bool {
	m.mu.Lock()
	defer m.mu.Unlock()
	return m.workers[key] != nil
}

// remindOwner has a live owner read the record, for the reasons in stale_entry.go.
func (m *manager) remindOwner(record lockrecord.Record) {
	if slices.ContainsFunc(record.Entries, func(e lockrecord.Entry) bool { return e.PID == m.session.PID() }) {
		m.refresh(record.Key)
	} else {
		m.notify(record.Entries[0].PID, record.Key)
	}
}
