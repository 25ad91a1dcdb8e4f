package lock

import (
	"context"
	"slices"
	"sync/atomic"
	"time"

	"github.com/natsfabric/natsfabric/internal/lockrecord"
	"github.com/natsfabric/natsfabric/internal/pause"
)

// A crashWatch is the state with which a worker detects crashes of the processes that are ahead of it in the queue.
// Normally a waiter watches only its predecessor, and the first waiter watches the holders, so the cost of a queue is
// linear in its length.
type crashWatch struct {
	watchers map[lockrecord.Owner]*watcher
	// Until watchAllUntil the worker watches everybody ahead of it, because it has just found a crash. If several
	// processes crashed together, they then do not cost a lease each.
	watchAllUntil time.Time
}

// A watcher waits for the end of one incarnation.
type watcher struct {
	stop   context.CancelFunc
	failed atomic.Bool // it has stopped because of an error
}

// blockers returns the entries that self must watch.
func (w *worker) blockers(self lockrecord.Owner) []lockrecord.Entry {
	entries := w.record.Entries
	i := slices.IndexFunc(entries, func(e lockrecord.Entry) bool { return e.Owner == self && e.Slot == 0 })
	if i < 0 && len(entries) == lockrecord.MaxEntries && self.PID != "" { // its requests wait for room
		i = len(entries)
	}
	if i > 0 && entries[i-1].Slot == 0 && time.Now().After(w.crashWatch.watchAllUntil) {
		return entries[i-1 : i]
	}
	return entries[:max(i, 0)]
}

// watchBlockers keeps one watcher running for each incarnation that blocks self. With the zero Owner, it stops all.
func (w *worker) watchBlockers(ctx context.Context, self lockrecord.Owner) {
	c := &w.crashWatch
	for owner := range c.watchers {
		if w.liveness.isOver(owner) {
			c.watchAllUntil = time.Now().Add(2 * w.session.LongestWait())
		}
	}
	blockers := w.blockers(self)
	for owner, watcher := range c.watchers {
		if watcher.failed.Load() || !slices.ContainsFunc(blockers, func(e lockrecord.Entry) bool { return e.Owner == owner }) {
			watcher.stop()
			delete(c.watchers, owner)
		}
	}
	for _, e := range blockers {
		if e.Owner == self || c.watchers[e.Owner] != nil {
			continue
		}
		if c.watchers == nil {
			c.watchers = map[lockrecord.Owner]*watcher{}
		}
		c.watchers[e.Owner] = w.startWatcher(ctx, e.Owner)
	}
}

func (w *worker) startWatcher(ctx context.Context, owner lockrecord.Owner) *watcher {
	ctx, stop := context.WithCancel(ctx)
	watcher := &watcher{stop: stop}
	w.session.Go(func(context.Context) {
		// A watch costs two subscriptions and several reads, and most waits are over before this delay.
		if pause.For(ctx, min(w.session.Lease(), w.bucket.Longest())/20) != nil {
			return
		}
		if w.session.AwaitOver(ctx, owner.PID, owner.Inc) != nil {
			watcher.failed.Store(true) // the next step starts another
			return
		}
		w.liveness.setOver(owner)
		w.wake()
	})
	return watcher
}

// remindHolders has the first waiter signal the holders. A holder may have missed the signal that gave it its slot.
// Or it may have no request for its entry: a write that creates a key can be stored long after it was sent, when the
// key has expired and is absent again.
func (w *worker) remindHolders() {
	holders := w.record.Holders()
	if len(holders) == len(w.record.Entries) || w.record.Entries[len(holders)].PID != w.session.PID() {
		return
	}
	notified := map[string]bool{}
	for _, e := range holders {
		if !notified[e.PID] {
			notified[e.PID] = true
			w.notify(e.PID, w.key)
		}
	}
}
