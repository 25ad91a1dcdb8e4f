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
	// askTime is how long members may take to answer with their vitals.
	askTime = 2 * time.Second
	// linger is how long a watcher goes on after the last viewer has gone. People reload pages.
	linger = 10 * time.Second
	// Hour is for how long the past is kept.
	Hour = time.Hour
	// again is how long a watcher waits after a failure before it begins anew.
	again = time.Second
)

// Config says which fabric is followed, and when.
type Config struct {
	Fabric status.Config
	// Always: the fabric is followed even while nobody looks.
	Always bool
	Logger *slog.Logger
}

// An Effort is how closely the fabric is read.
type Effort uint8

const (
	Asleep  Effort = iota
	Glances        // the records of the bucket, when they change
	Looks          // the records, and what only the members know
)

// A Scene is what viewers see at a moment.
type Scene struct {
	Number uint64         // grows by one with each scene
	Fabric *status.Fabric // the newest; nil if there is none yet
	Before *status.Fabric // the snapshot of the scene before; nil if there was none, or if NATS was away then
	Effort Effort         // the effort with which Fabric was read
	Away   *Away          // set while the fabric cannot be read
}

// Away says since when the fabric cannot be read, and why.
type Away struct {
	Since time.Time
	Err   error
}

// A Watcher follows one fabric. It is safe for concurrent use.
type Watcher struct {
	cfg    Config
	ctx    context.Context
	cancel context.CancelFunc
	wg     sync.WaitGroup

	effort latest.Value[Effort]
	now    latest.Value[Scene]
	past   latest.Value[Past]

	missing int // how often in a row the recorder has not answered; only remember uses it

	mu      sync.Mutex // guards the fields below
	viewers int
	visit   time.Time   // when the last viewer left
	timer   *time.Timer // calls reconsider when the effort may be lowered; nil if that cannot happen
}

// Start returns a watcher that ends with ctx, or Close.
func Start(ctx context.Context, cfg Config) *Watcher {
	if cfg.Fabric.Ask == 0 {
		cfg.Fabric.Ask = askTime
	}
	if cfg.Logger == nil {
		cfg.Logger = slog.New(slog.DiscardHandler)
	}
	w := &Watcher{cfg: cfg}
	w.ctx, w.cancel = context.WithCancel(ctx)
	w.reconsider()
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

// Now returns the newest scene, and a channel that is closed when there is a newer one.
func (w *Watcher) Now() (Scene, <-chan struct{}) { return w.now.Load() }

// Past returns the last hour, and a channel that is closed when there is more of it.
func (w *Watcher) Past() (Past, <-chan struct{}) { return w.past.Load() }

// Viewers returns the number of viewers.
func (w *Watcher) Viewers() int {
	w.mu.Lock()
	defer w.mu.Unlock()
	return w.viewers
}

// Enter counts a viewer until leave is called.
func (w *Watcher) Enter() (leave func()) {
	w.mu.Lock()
	w.viewers++
	w.mu.Unlock()
	w.reconsider()
	return func() {
		w.mu.Lock()
		w.viewers--
		w.visit = time.Now()
		w.mu.Unlock()
		w.reconsider()
	}
}

// reconsider decides how closely to read the fabric, and when to decide anew.
func (w *Watcher) reconsider() {
	w.mu.Lock()
	defer w.mu.Unlock()
	if w.timer != nil {
		w.timer.Stop()
		w.timer = nil
	}
	since := time.Since(w.visit)
	next, then := Asleep, time.Duration(0)
	switch {
	case w.viewers > 0:
		next = Looks
	case since < linger:
		next, then = Looks, linger-since
	case w.cfg.Always:
		next = Glances
	case since < Hour && !w.past.Get().Recorded: // a viewer who comes back within the hour wants to see it
		next, then = Glances, Hour-since
	}
	if then > 0 && w.ctx.Err() == nil {
		w.timer = time.AfterFunc(then, w.reconsider)
	}
	w.effort.Update(func(now Effort) (Effort, bool) { return next, next != now })
}

// run reads the fabric until the watcher ends, always with the effort that reconsider has decided.
func (w *Watcher) run() {
	for w.ctx.Err() == nil {
		effort, changed := w.effort.Load()
		if effort == Asleep { // the old scene is dropped, so that nobody is shown it later
			w.now.Update(func(s Scene) (Scene, bool) { return Scene{Number: s.Number + 1}, true })
			select {
			case <-changed:
			case <-w.ctx.Done():
			}
			continue
		}
		ctx, cancel := context.WithCancel(w.ctx)
		var wg sync.WaitGroup
		wg.Go(func() { defer cancel(); w.watch(ctx, effort) })
		if effort == Looks {
			wg.Go(func() { w.remember(ctx) })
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
func (w *Watcher) watch(ctx context.Context, effort Effort) {
	cfg := w.cfg.Fabric
	if effort != Looks {
		cfg.Ask = 0
	}
	for ctx.Err() == nil {
		for f, err := range status.Watch(ctx, cfg) {
			switch {
			case ctx.Err() != nil:
				return
			case err != nil:
				w.lose(err)
			default:
				w.show(f, effort)
			}
		}
		pause.For(ctx, again) // the watch has ended, because the connection is closed for good or the configuration is wrong
	}
}

// show makes f the newest snapshot.
func (w *Watcher) show(f *status.Fabric, effort Effort) {
	last := w.now.Get()
	w.witness(last.Fabric, f)
	next := Scene{Number: last.Number + 1, Fabric: f, Effort: effort}
	if last.Away == nil {
		next.Before = last.Fabric
	}
	w.now.Store(next)
}

// lose notes that the fabric cannot be read. The last snapshot stays.
func (w *Watcher) lose(err error) {
	w.cfg.Logger.Debug("the fabric cannot be read", "err", err)
	w.now.Update(func(s Scene) (Scene, bool) {
		if s.Away != nil {
			return s, false
		}
		s.Number++
		s.Before, s.Away = nil, &Away{time.Now(), err}
		return s, true
	})
}
