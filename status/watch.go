package status

import (
	"context"
	"fmt"
	"iter"
	"reflect"
	"time"

	"github.com/nats-io/nats.go"

	"github.com/natsfabric/natsfabric/fabric"
	"github.com/natsfabric/natsfabric/internal/base/pause"
	"github.com/natsfabric/natsfabric/internal/base/wake"
	"github.com/natsfabric/natsfabric/internal/kv"
	"github.com/natsfabric/natsfabric/internal/nats/conn"
	"github.com/natsfabric/natsfabric/internal/protocol/bucketkey"
)

const (
	// A token bucket limits the snapshots of a watch to one per snapshotInterval on average. After an idle
	// period, up to snapshotBurst of them may follow each other, minSnapshotGap apart.
	snapshotInterval = time.Second
	minSnapshotGap   = 100 * time.Millisecond
	snapshotBurst    = 10
	// pollInterval is how often a watch checks for changes that cause no notification, such as new durable
	// messages or an expired lease.
	pollInterval = 5 * time.Second
	// streamPollInterval replaces pollInterval while there are consumer groups, whose reports change
	// constantly.
	streamPollInterval = 2 * time.Second
	// vitalsIntervalPerMember lengthens the interval between requests for vitals, to bound the load in a
	// large fabric.
	vitalsIntervalPerMember = 25 * time.Millisecond
	// snapshotTimeout limits one snapshot, excluding the wait for vitals. It detects a connection that has
	// broken silently.
	snapshotTimeout = 5 * time.Second
)

// Watch yields the current state of the fabric, and a new snapshot as soon as the state changes. During
// continuous change it yields once a second. With [Config].Ask, the members' counters change constantly, so
// Watch yields at least every 5 s in a small fabric and every 30 s in one of 1000 members. Only the first
// snapshot waits for the members' vitals; later ones use the latest replies.
//
// If NATS is unreachable or the bucket cannot be read, Watch yields one error and keeps retrying. It yields
// another when it finds a new [OutageError], because the servers take some seconds to notice one. The next
// snapshot signals recovery. The iteration ends when the caller leaves the loop, or with an error when ctx
// is canceled or the connection is closed permanently.
func Watch(ctx context.Context, cfg Config) iter.Seq2[*Fabric, error] {
	return func(yield func(*Fabric, error) bool) {
		r, err := cfg.newReader()
		if err != nil {
			yield(nil, err)
			return
		}
		w := watch{reader: r, vitals: vitalsPoller{reader: r}}
		if err := w.run(ctx, yield); err != nil {
			err = cfg.monitor().ExplainClosed(ctx, err)
			yield(nil, fmt.Errorf("watch %s/%s: %w", r.cfg.Cluster, r.cfg.Env, err))
		}
	}
}

// A watch takes a snapshot when the feed reports a change of a view or an election, and otherwise polls.
type watch struct {
	*reader
	vitals vitalsPoller
}

// run yields snapshots until an error occurs. It returns nil if the caller has left the loop.
func (w *watch) run(ctx context.Context, yield func(*Fabric, error) bool) error {
	defer w.vitals.wg.Wait()
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()

	defer conn.FlushUnsubscribes(ctx, w.control.NC)
	changed := wake.NewSignal()
	for _, pattern := range []string{bucketkey.AllViews, bucketkey.AllElections} {
		stop, err := w.bucket.OnChange(pattern, changed.Set)
		if err != nil {
			return err
		}
		defer stop()
	}

	nc := w.control.NC
	changes := nc.StatusChanged(nats.CONNECTED, nats.RECONNECTING, nats.CLOSED)
	defer nc.RemoveStatusListener(changes)
	timer := time.NewTimer(0)
	defer timer.Stop()
	var last *Fabric // the last snapshot that was yielded; nil if the next one must be yielded in any case
	var away error   // the last error that was yielded; nil if a snapshot has followed it
	asked := time.Now()
	var paid time.Time // the token bucket: when the next snapshot would be due at the average rate
	for {
		f, err := w.readSnapshot(ctx)
		switch {
		case ctx.Err() != nil:
		case err != nil && (away == nil || isNewOutage(err, away)):
			away, last = err, nil
			if !yield(nil, err) {
				return nil
			}
		case err == nil && !f.equalExceptTime(last):
			away, last = nil, f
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

		select {
		case <-ctx.Done():
			return context.Cause(ctx)
		case <-changed:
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
		}
	}
}

// nextPollDelay returns how long to wait for a notification before polling. Nothing is written when the
// coordinator's lease expires, so the watch also polls at that moment. f may be nil.
func (w *watch) nextPollDelay(f *Fabric) time.Duration {
	wait := pollInterval
	if f != nil && (len(f.Streams) > 0 || f.Locks.Names > 0) {
		wait = streamPollInterval
	}
	if f != nil && f.Coordinator.Current {
		wait = min(wait, max(f.Coordinator.leaseEnds.Sub(f.Time), snapshotInterval))
	}
	return wait
}

// vitalsInterval returns how often to request the vitals of f's members.
func (w *watch) vitalsInterval(f *Fabric) time.Duration {
	return pollInterval + time.Duration(len(w.polledMembers(f)))*vitalsIntervalPerMember
}

// polledMembers returns the members whose vitals the watch requests.
func (w *watch) polledMembers(f *Fabric) []Member {
	if f == nil || w.cfg.Ask == 0 {
		return nil
	}
	return f.Members
}

// readSnapshot takes one snapshot, within snapshotTimeout.
func (w *watch) readSnapshot(ctx context.Context) (_ *Fabric, err error) {
	call := w.cfg.beginCall(ctx)
	defer func() {
		// A watch retries by itself, and its callers show ErrDisconnected as a lost connection.
		if !kv.IsNoLeader(err) {
			call.Explain(&err)
		}
	}()

	if !w.control.NC.IsConnected() {
		return nil, fabric.ErrDisconnected
	}
	ctx, cancel := context.WithTimeout(ctx, snapshotTimeout+w.cfg.Ask)
	defer cancel()
	return w.read(ctx, w.vitals.addLatest)
}

// equalExceptTime reports whether f and o differ in nothing but their time.
func (f *Fabric) equalExceptTime(o *Fabric) bool {
	if o == nil {
		return false
	}
	now := *f
	now.Time, now.Coordinator.leaseEnds = o.Time, o.Coordinator.leaseEnds
	if now.Values.PercentUsed() == o.Values.PercentUsed() { // every renewal can change the bucket's size
		now.Values.BucketBytes = o.Values.BucketBytes
		now.Values.MaxBucketBytes = o.Values.MaxBucketBytes
	}
	return reflect.DeepEqual(&now, o)
}
