package status

import (
	"context"
	"fmt"
	"iter"
	"maps"
	"reflect"
	"slices"
	"time"

	"github.com/nats-io/nats.go"

	"github.com/natsfabric/natsfabric/fabric"
	"github.com/natsfabric/natsfabric/internal/kv"
	"github.com/natsfabric/natsfabric/internal/lease"
	"github.com/natsfabric/natsfabric/internal/pause"
)

const (
	// snapshotInterval is the mean time between two snapshots of a watch while much happens. After a quiet time up to
	// burst of them may follow each other at intervals of prompt.
	snapshotInterval = time.Second
	minSnapshotGap   = 100 * time.Millisecond
	snapshotBurst    = 10
	// pollInterval is how often a watch looks for changes that no record tells, such as mail or a silent
	// coordinator.
	pollInterval = 5 * time.Second
	// streamPollInterval replaces again while there are streams, whose reports change all the time.
	streamPollInterval = 2 * time.Second
	// vitalsIntervalPerMember is added to again for each member that is asked.
	vitalsIntervalPerMember = 25 * time.Millisecond
	// snapshotTimeout bounds a look, without the time that members have to answer. The connection may be broken
	// before anybody knows.
	snapshotTimeout = 5 * time.Second
)

// Watch yields what the fabric is like now, and again at once when something has changed. While much happens,
// it yields once a second. With [Config].Ask the counters of members change all the time: then Watch yields
// at least every 5 s in a small fabric, and every 30 s in one of 1000 members. Only the first snapshot waits
// for the answers of the members. The others have the answers that came last.
//
// If NATS is away or the bucket cannot be read, Watch yields one error without a snapshot, and goes on. The
// next snapshot says that the fabric can be read again. The iteration ends when the loop is left. It ends
// with an error when ctx ends or the connection is closed for good.
func Watch(ctx context.Context, cfg Config) iter.Seq2[*Fabric, error] {
	return func(yield func(*Fabric, error) bool) {
		r, err := cfg.newReader()
		if err != nil {
			yield(nil, err)
			return
		}
		w := watch{reader: r, vitals: vitalsPoller{reader: r}, views: map[string]kv.Entry{}, elections: map[string]kv.Entry{}}
		if err := w.run(ctx, yield); err != nil {
			yield(nil, fmt.Errorf("watch %s/%s: %w", r.cfg.Cluster, r.cfg.Env, err))
		}
	}
}

// A watch keeps the records that seldom change, so that it reads them only once.
type watch struct {
	*reader
	vitals           vitalsPoller
	views, elections map[string]kv.Entry
}

// run returns nil when the caller's loop has ended.
func (w *watch) run(ctx context.Context, yield func(*Fabric, error) bool) error {
	defer w.vitals.wg.Wait()
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	views, err := w.bucket.Watch(ctx, lease.KeyView(">"))
	if err != nil {
		return err
	}
	defer views.Close()
	elections, err := w.bucket.Watch(ctx, lease.Elections)
	if err != nil {
		return err
	}
	defer elections.Close()
	nc := w.control.NC
	changes := nc.StatusChanged(nats.CONNECTED, nats.RECONNECTING, nats.CLOSED)
	defer nc.RemoveStatusListener(changes)
	timer := time.NewTimer(0)
	defer timer.Stop()
	var last *Fabric // the last snapshot that was yielded; nil if the next one must be yielded in any case
	away, asked := false, time.Now()
	var paid time.Time // when the next snapshot would be due if they had come every paced
	for {
		viewsRead, electionsRead := applyChanges(views, w.views), applyChanges(elections, w.elections)
		if viewsRead && electionsRead || !nc.IsConnected() {
			f, err := w.readSnapshot(ctx)
			switch {
			case ctx.Err() != nil:
			case err != nil && !away:
				away, last = true, nil
				if !yield(nil, err) {
					return nil
				}
			case err == nil && !f.equalExceptTime(last):
				away, last = false, f
				if due := time.Now().Add(-snapshotBurst * snapshotInterval); paid.Before(due) {
					paid = due
				}
				paid = paid.Add(snapshotInterval)
				if !yield(f, nil) {
					return nil
				}
			}
			w.vitals.pollNewMembers(ctx, f)
			if err := pause.For(ctx, max(minSnapshotGap, time.Until(paid))); err != nil {
				return err
			}
			wait := w.nextPollDelay(f)
			if len(w.polledMembers(last)) > 0 {
				wait = min(wait, time.Until(asked.Add(w.vitalsInterval(last))))
			}
			timer.Reset(wait)
		}
		select {
		case <-ctx.Done():
			return context.Cause(ctx)
		case <-views.Changed():
		case <-elections.Changed():
		case <-timer.C:
			if time.Since(asked) >= w.vitalsInterval(last) {
				asked = time.Now()
				w.vitals.start(ctx, last)
			}
		case a := <-w.vitals.pending:
			w.vitals.finish(a)
		case status, ok := <-changes:
			if !ok || status == nats.CLOSED {
				return fabric.ErrConnClosed
			}
			w.bucket.Nudge()
		}
	}
}

// nextPollDelay returns how long the watch waits for a change before it looks again. No record tells that the lease of
// the coordinator has run out, so the watch looks at that moment. f may be nil.
func (w *watch) nextPollDelay(f *Fabric) time.Duration {
	wait := pollInterval
	if f != nil && len(f.Streams) > 0 {
		wait = streamPollInterval
	}
	if f != nil && f.Coordinator.Current {
		wait = min(wait, max(f.Coordinator.leaseEnds.Sub(f.Time), snapshotInterval))
	}
	return wait
}

// vitalsInterval returns how often the watch asks the members of f.
func (w *watch) vitalsInterval(f *Fabric) time.Duration {
	return pollInterval + time.Duration(len(w.polledMembers(f)))*vitalsIntervalPerMember
}

// polledMembers returns the members that each look asks for their vitals.
func (w *watch) polledMembers(f *Fabric) []Member {
	if f == nil || w.cfg.Ask == 0 {
		return nil
	}
	return f.Members
}

// applyChanges stores the changed records in known, and reports whether the watch has read everything.
func applyChanges(w *kv.Watch, known map[string]kv.Entry) bool {
	changed, synced := w.Take()
	for _, e := range changed {
		if known[e.Key] = e; e.Value == nil {
			delete(known, e.Key)
		}
	}
	return synced
}

// readSnapshot makes a snapshot of the known records, and reads the others.
func (w *watch) readSnapshot(ctx context.Context) (*Fabric, error) {
	if !w.control.NC.IsConnected() {
		return nil, fabric.ErrDisconnected
	}
	ctx, cancel := context.WithTimeout(ctx, snapshotTimeout+w.cfg.Ask)
	defer cancel()
	return w.read(ctx, func(_ context.Context, s *snapshot) error {
		s.views, s.elections = slices.Collect(maps.Values(w.views)), slices.Collect(maps.Values(w.elections))
		return nil
	}, w.vitals.addLatest)
}

// equalExceptTime reports whether f and o differ in nothing but their time.
func (f *Fabric) equalExceptTime(o *Fabric) bool {
	if o == nil {
		return false
	}
	now := *f
	now.Time, now.Coordinator.leaseEnds = o.Time, o.Coordinator.leaseEnds
	return reflect.DeepEqual(&now, o)
}
