package statuswatch

import (
	"context"
	"errors"
	"log/slog"
	"sync"
	"time"

	"github.com/natsfabric/natsfabric/internal/base/latest"
	"github.com/natsfabric/natsfabric/internal/base/pause"
	"github.com/natsfabric/natsfabric/status"
)

const (
	// vitalsTimeout is how long members have to reply with their vitals.
	vitalsTimeout = 2 * time.Second
	// lingerDelay is how long a watcher keeps reading at full detail after the last viewer has left, so
	// that reloading a page does not restart the watch.
	lingerDelay = 10 * time.Second
	// Window is how much history viewers can see.
	Window = time.Hour
	// retryDelay is the delay before a failed watch is restarted.
	retryDelay = time.Second
)

// Config says which fabric to watch, and when.
type Config struct {
	Fabric status.Config
	// Always keeps the watch running even while there are no viewers.
	Always bool
	Logger *slog.Logger
}

// A Detail says how much a watcher reads.
type Detail uint8

const (
	Paused      Detail = iota
	RecordsOnly        // the records of the bucket, whenever they change
	WithVitals         // the records, and the vitals that members send on request
)

// A Snapshot is the state that viewers see at one moment.
type Snapshot struct {
	Number   uint64         // increases by one with each Snapshot
	Fabric   *status.Fabric // the latest state that was read; nil if there is none yet
	Previous *status.Fabric // Fabric of the previous Snapshot; nil if there was none, or during an outage
	Detail   Detail         // the detail at which Fabric was read
	Outage   *Outage        // set while the fabric cannot be read
}

// An Outage says since when the fabric cannot be read, and why.
type Outage struct {
	Since time.Time
	Err   error
}

// A Watcher follows one fabric. It is safe for concurrent use.
type Watcher struct {
	cfg    Config
	ctx    context.Context
	cancel context.CancelFunc
	wg     sync.WaitGroup

	detail  latest.Value[Detail]
	current latest.Value[Snapshot]
	history latest.Value[History]

	recorderMisses int // consecutive requests that found no recorder; used only by followRecorder

	mu             sync.Mutex // guards the fields below
	viewers        int
	lastViewerLeft time.Time   // when the last viewer left
	timer          *time.Timer // calls updateDetail when the detail may next be lowered; nil if it cannot be
}

// Start returns a watcher that runs until ctx is canceled or Close is called.
func Start(ctx context.Context, cfg Config) *Watcher {
	if cfg.Fabric.Ask == 0 {
		cfg.Fabric.Ask = vitalsTimeout
	}
	if cfg.Logger == nil {
		cfg.Logger = slog.New(slog.DiscardHandler)
	}
	w := &Watcher{cfg: cfg}
	w.ctx, w.cancel = context.WithCancel(ctx)
	w.updateDetail()
	w.wg.Go(w.run)
	return w
}

// Close stops the watcher and waits for its goroutines to exit.
func (w *Watcher) Close() {
	w.cancel()
	w.wg.Wait()
	w.mu.Lock()
	defer w.mu.Unlock()
	if w.timer != nil {
		w.timer.Stop()
	}
}

// Done returns a channel that is closed when the watcher stops.
func (w *Watcher) Done() <-chan struct{} { return w.ctx.Done() }

// Current returns the latest snapshot, and a channel that is closed when there is a newer one.
func (w *Watcher) Current() (Snapshot, <-chan struct{}) { return w.current.Load() }

// History returns the events of the last hour, and a channel that is closed when they change.
func (w *Watcher) History() (History, <-chan struct{}) { return w.history.Load() }

// Viewers returns the number of viewers.
func (w *Watcher) Viewers() int {
	w.mu.Lock()
	defer w.mu.Unlock()
	return w.viewers
}

// AddViewer registers a viewer until leave is called.
func (w *Watcher) AddViewer() (leave func()) {
	w.mu.Lock()
	w.viewers++
	w.mu.Unlock()
	w.updateDetail()
	return func() {
		w.mu.Lock()
		w.viewers--
		w.lastViewerLeft = time.Now()
		w.mu.Unlock()
		w.updateDetail()
	}
}

// updateDetail chooses the detail from the number of viewers and the time since the last one left. It sets
// a timer for the moment at which that choice may change.
func (w *Watcher) updateDetail() {
	w.mu.Lock()
	defer w.mu.Unlock()
	if w.timer != nil {
		w.timer.Stop()
		w.timer = nil
	}
	since := time.Since(w.lastViewerLeft)
	next, then := Paused, time.Duration(0)
	switch {
	case w.viewers > 0:
		next = WithVitals
	case since < lingerDelay:
		next, then = WithVitals, lingerDelay-since
	case w.cfg.Always:
		next = RecordsOnly
	case since < Window && !w.history.Get().Recorded: // without a recorder, only the watcher can collect the history for a viewer who returns
		next, then = RecordsOnly, Window-since
	}
	if then > 0 && w.ctx.Err() == nil {
		w.timer = time.AfterFunc(then, w.updateDetail)
	}
	w.detail.Update(func(now Detail) (Detail, bool) { return next, next != now })
}

// run reads the fabric until the watcher stops. It restarts the watch whenever the detail changes.
func (w *Watcher) run() {
	for w.ctx.Err() == nil {
		detail, changed := w.detail.Load()
		if detail == Paused { // drop the snapshot, so that a later viewer does not see stale data
			w.current.Update(func(s Snapshot) (Snapshot, bool) { return Snapshot{Number: s.Number + 1}, true })
			select {
			case <-changed:
			case <-w.ctx.Done():
			}
			continue
		}
		ctx, cancel := context.WithCancel(w.ctx)
		var wg sync.WaitGroup
		wg.Go(func() { defer cancel(); w.watch(ctx, detail) })
		if detail == WithVitals {
			wg.Go(func() { w.followRecorder(ctx) })
		}
		select {
		case <-changed:
		case <-ctx.Done():
		}
		cancel()
		wg.Wait()
	}
}

// watch publishes snapshots of the fabric until ctx is canceled.
func (w *Watcher) watch(ctx context.Context, detail Detail) {
	cfg := w.cfg.Fabric
	if detail != WithVitals {
		cfg.Ask = 0
	}
	for ctx.Err() == nil {
		for f, err := range status.Watch(ctx, cfg) {
			switch {
			case ctx.Err() != nil:
				return
			case err != nil:
				w.publishOutage(err)
			default:
				w.publishSnapshot(f, detail)
			}
		}
		pause.For(ctx, retryDelay) // the connection is closed permanently, or the configuration is invalid
	}
}

// publishSnapshot makes f the current snapshot.
func (w *Watcher) publishSnapshot(f *status.Fabric, detail Detail) {
	last := w.current.Get()
	w.recordLocally(last.Fabric, f)
	next := Snapshot{Number: last.Number + 1, Fabric: f, Detail: detail}
	if last.Outage == nil {
		next.Previous = last.Fabric
	}
	w.current.Store(next)
}

// publishOutage tells viewers that the fabric cannot be read. They keep the last snapshot.
func (w *Watcher) publishOutage(err error) {
	w.cfg.Logger.Debug("cannot read the fabric", "err", err)
	w.current.Update(func(s Snapshot) (Snapshot, bool) {
		since := time.Now()
		if s.Outage != nil {
			if _, explained := errors.AsType[*status.OutageError](err); !explained {
				return s, false
			}
			since = s.Outage.Since // the same outage, whose reason is now known
		}
		s.Number++
		s.Previous, s.Outage = nil, &Outage{since, err}
		return s, true
	})
}
