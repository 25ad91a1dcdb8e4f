package statuswatch

import (
	"context"
	"log/slog"
	"sync"
	"time"

	"github.com/natsfabric/natsfabric/internal/latest"
	"github.com/natsfabric/natsfabric/internal/pause"
	"github.com/natsfabric/natsfabric/status"
)

const (
	// vitalsTimeout is how long members may take to answer with their vitals.
	vitalsTimeout = 2 * time.Second
	// lingerDelay is how long a watcher goes on after the last viewer has gone. People reload pages.
	lingerDelay = 10 * time.Second
	// Window is for how long the past is kept.
	Window = time.Hour
	// retryDelay is how long a watcher waits after a failure before it begins anew.
	retryDelay = time.Second
)

// Config says which fabric is followed, and when.
type Config struct {
	Fabric status.Config
	// Always: the fabric is followed even while nobody looks.
	Always bool
	Logger *slog.Logger
}

// A Detail is how closely the fabric is read.
type Detail uint8

const (
	Paused      Detail = iota
	RecordsOnly        // the records of the bucket, when they change
	WithVitals         // the records, and what only the members know
)

// A Snapshot is what viewers see at a moment.
type Snapshot struct {
	Number   uint64         // grows by one with each scene
	Fabric   *status.Fabric // the newest; nil if there is none yet
	Previous *status.Fabric // the snapshot of the scene before; nil if there was none, or if NATS was away then
	Detail   Detail         // the effort with which Fabric was read
	Outage   *Outage        // set while the fabric cannot be read
}

// Outage says since when the fabric cannot be read, and why.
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

	recorderMisses int // how often in a row the recorder has not answered; only remember uses it

	mu             sync.Mutex // guards the fields below
	viewers        int
	lastViewerLeft time.Time   // when the last viewer left
	timer          *time.Timer // calls reconsider when the effort may be lowered; nil if that cannot happen
}

// Start returns a watcher that ends with ctx, or Close.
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

// Close ends the watcher. It returns when all its goroutines have ended.
func (w *Watcher) Close() {
	w.cancel()
	w.wg.Wait()
	w.mu.Lock()
	defer w.mu.Unlock()
	if w.timer != nil {
		w.timer.Stop()
	}
}

// Done is closed when the watcher ends.
func (w *Watcher) Done() <-chan struct{} { return w.ctx.Done() }

// Current returns the newest scene, and a channel that is closed when there is a newer one.
func (w *Watcher) Current() (Snapshot, <-chan struct{}) { return w.current.Load() }

// History returns the last hour, and a channel that is closed when there is more of it.
func (w *Watcher) History() (History, <-chan struct{}) { return w.history.Load() }

// Viewers returns the number of viewers.
func (w *Watcher) Viewers() int {
	w.mu.Lock()
	defer w.mu.Unlock()
	return w.viewers
}

// AddViewer counts a viewer until leave is called.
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

// updateDetail decides how closely to read the fabric, and when to decide anew.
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
	case since < Window && !w.history.Get().Recorded: // a viewer who comes back within the hour wants to see it
		next, then = RecordsOnly, Window-since
	}
	if then > 0 && w.ctx.Err() == nil {
		w.timer = time.AfterFunc(then, w.updateDetail)
	}
	w.detail.Update(func(now Detail) (Detail, bool) { return next, next != now })
}

// run reads the fabric until the watcher ends, always with the effort that reconsider has decided.
func (w *Watcher) run() {
	for w.ctx.Err() == nil {
		detail, changed := w.detail.Load()
		if detail == Paused { // the old scene is dropped, so that nobody is shown it later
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

// watch shows what the fabric is like until ctx ends.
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
		pause.For(ctx, retryDelay) // the watch has ended, because the connection is closed for good or the configuration is wrong
	}
}

// publishSnapshot makes f the newest snapshot.
func (w *Watcher) publishSnapshot(f *status.Fabric, detail Detail) {
	last := w.current.Get()
	w.recordLocally(last.Fabric, f)
	next := Snapshot{Number: last.Number + 1, Fabric: f, Detail: detail}
	if last.Outage == nil {
		next.Previous = last.Fabric
	}
	w.current.Store(next)
}

// publishOutage notes that the fabric cannot be read. The last snapshot stays.
func (w *Watcher) publishOutage(err error) {
	w.cfg.Logger.Debug("the fabric cannot be read", "err", err)
	w.current.Update(func(s Snapshot) (Snapshot, bool) {
		if s.Outage != nil {
			return s, false
		}
		s.Number++
		s.Previous, s.Outage = nil, &Outage{time.Now(), err}
		return s, true
	})
}
