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
	// paced is the mean time between two snapshots of a watch while much happens. After a quiet time up to
	// burst of them may follow each other at intervals of prompt.
	paced  = time.Second
	prompt = 100 * time.Millisecond
	burst  = 10
	// again is how often a watch looks for changes that no record tells, such as mail or a silent
	// coordinator.
	again = 5 * time.Second
	// againForStreams replaces again while there are streams, whose reports change all the time.
	againForStreams = 2 * time.Second
	// askEach is added to again for each member that is asked.
	askEach = 25 * time.Millisecond
	// lookTime bounds a look, without the time that members have to answer. The connection may be broken
	// before anybody knows.
	lookTime = 5 * time.Second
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
		r, err := cfg.reader()
		if err != nil {
			yield(nil, err)
			return
		}
		w := watch{reader: r, poll: poll{reader: r}, views: map[string]kv.Entry{}, elections: map[string]kv.Entry{}}
		if err := w.run(ctx, yield); err != nil {
			yield(nil, fmt.Errorf("watch %s/%s: %w", r.cfg.Cluster, r.cfg.Env, err))
		}
	}
}

// A watch keeps the records that seldom change, so that it reads them only once.
type watch struct {
	*reader
	poll             poll
	views, elections map[string]kv.Entry
}

// run returns nil when the caller's loop has ended.
func (w *watch) run(ctx context.Context, yield func(*Fabric, error) bool) error {
	defer w.poll.asking.Wait()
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
		viewsRead, electionsRead := take(views, w.views), take(elections, w.elections)
		if viewsRead && electionsRead || !nc.IsConnected() {
			f, err := w.look(ctx)
			switch {
			case ctx.Err() != nil:
			case err != nil && !away:
				away, last = true, nil
				if !yield(nil, err) {
					return nil
				}
			case err == nil && !f.same(last):
				away, last = false, f
				if due := time.Now().Add(-burst * paced); paid.Before(due) {
					paid = due
				}
				paid = paid.Add(paced)
				if !yield(f, nil) {
					return nil
				}
			}
			w.poll.meet(ctx, f)
			if err := pause.For(ctx, max(prompt, time.Until(paid))); err != nil {
				return err
			}
			wait := w.patience(f)
			if len(w.asked(last)) > 0 {
				wait = min(wait, time.Until(asked.Add(w.askEvery(last))))
			}
			timer.Reset(wait)
		}
		select {
		case <-ctx.Done():
			return context.Cause(ctx)
		case <-views.Changed():
		case <-elections.Changed():
		case <-timer.C:
			if time.Since(asked) >= w.askEvery(last) {
				asked = time.Now()
				w.poll.ask(ctx, last)
			}
		case a := <-w.poll.answers:
			w.poll.take(a)
		case status, ok := <-changes:
			if !ok || status == nats.CLOSED {
				return fabric.ErrConnClosed
			}
			w.bucket.Nudge()
		}
	}
}

// patience returns how long the watch waits for a change before it looks again. No record tells that the lease of
// the coordinator has run out, so the watch looks at that moment. f may be nil.
func (w *watch) patience(f *Fabric) time.Duration {
	wait := again
	if f != nil && len(f.Streams) > 0 {
		wait = againForStreams
	}
	if f != nil && f.Coordinator.Current {
		wait = min(wait, max(f.Coordinator.ends.Sub(f.Time), paced))
	}
	return wait
}

// askEvery returns how often the watch asks the members of f.
func (w *watch) askEvery(f *Fabric) time.Duration {
	return again + time.Duration(len(w.asked(f)))*askEach
}

// asked returns the members that each look asks for their vitals.
func (w *watch) asked(f *Fabric) []Member {
	if f == nil || w.cfg.Ask == 0 {
		return nil
	}
	return f.Members
}

// take stores the changed records in known, and reports whether the watch has read everything.
func take(w *kv.Watch, known map[string]kv.Entry) bool {
	changed, synced := w.Take()
	for _, e := range changed {
		if known[e.Key] = e; e.Value == nil {
			delete(known, e.Key)
		}
	}
	return synced
}

// look makes a snapshot of the known records, and reads the others.
func (w *watch) look(ctx context.Context) (*Fabric, error) {
	if !w.control.NC.IsConnected() {
		return nil, fabric.ErrDisconnected
	}
	ctx, cancel := context.WithTimeout(ctx, lookTime+w.cfg.Ask)
	defer cancel()
	return w.read(ctx, func(_ context.Context, s *snapshot) error {
		s.views, s.elections = slices.Collect(maps.Values(w.views)), slices.Collect(maps.Values(w.elections))
		return nil
	}, w.poll.add)
}

// same reports whether f and o differ in nothing but their time.
func (f *Fabric) same(o *Fabric) bool {
	if o == nil {
		return false
	}
	now := *f
	now.Time, now.Coordinator.ends = o.Time, o.Coordinator.ends
	return reflect.DeepEqual(&now, o)
}
