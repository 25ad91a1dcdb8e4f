package cluster

import (
	"context"
	"slices"
	"sync"

	"github.com/natsfabric/natsfabric/fabric"
	"github.com/natsfabric/natsfabric/internal/inside"
)

// A remoteTracker keeps the list of remotes and calls the callbacks. One goroutine tracks the members and
// another calls the callbacks, so the list stays up to date while a callback blocks.
type remoteTracker struct {
	wake chan struct{} // signals that calls is not empty; one pending signal is enough

	mu    sync.Mutex // guards the fields below
	known map[Remote]struct{}
	// joined is closed when the next remote joins.
	joined chan struct{}
	// calls are the pending callbacks. The list grows while a callback blocks and remotes join and leave.
	calls   []func()
	added   *func(Remote) // pointers, so that a call can tell whether its callback is still set
	removed *func(Remote)
	changed *func([]Remote)
}

func (w *remoteTracker) init() {
	w.wake = make(chan struct{}, 1)
	w.known = make(map[Remote]struct{})
	w.joined = make(chan struct{})
}

// RemoteAdded sets a callback for remotes that come. f is first called for each remote that is here. It
// replaces the former callback. If f is nil, there is none.
func (n *Node) RemoteAdded(f func(Remote)) {
	w := &n.tracker
	w.mu.Lock()
	defer w.mu.Unlock()
	w.added = nil
	if f != nil {
		w.added = &f
		for _, r := range w.remotes() {
			w.notifyAdded(r)
		}
	}
}

// RemoteRemoved sets a callback for remotes that leave or fail. It replaces the former callback. If f is
// nil, there is none.
func (n *Node) RemoteRemoved(f func(Remote)) {
	w := &n.tracker
	w.mu.Lock()
	defer w.mu.Unlock()
	w.removed = nil
	if f != nil {
		w.removed = &f
	}
}

// RemoteChanged sets a callback that gets all remotes after each change. If there are remotes, f is first
// called with them. It replaces the former callback. If f is nil, there is none.
func (n *Node) RemoteChanged(f func([]Remote)) {
	w := &n.tracker
	w.mu.Lock()
	defer w.mu.Unlock()
	w.changed = nil
	if f != nil {
		w.changed = &f
		if len(w.known) > 0 {
			w.notifyChanged()
		}
	}
}

// trackMembers keeps known up to date. It closes synced when known has all remotes that were here at the start.
func (w *remoteTracker) trackMembers(ctx context.Context, node *fabric.Node, synced chan<- struct{}) {
	for c, err := range node.Changes(ctx) {
		r := Remote(c.Member.PID)
		switch {
		case err != nil:
			return
		case c.Kind == fabric.Synced:
			close(synced)
		case c.Member.PID == node.PID():
		case c.Kind == fabric.Joined:
			w.mu.Lock()
			w.known[r] = struct{}{}
			close(w.joined)
			w.joined = make(chan struct{})
			w.notifyAdded(r)
			w.notifyChanged()
			w.mu.Unlock()
		case c.Kind == fabric.Left, c.Kind == fabric.Failed:
			w.mu.Lock()
			delete(w.known, r)
			w.notifyRemoved(r)
			w.notifyChanged()
			w.mu.Unlock()
		}
	}
}

// clearRemotes removes all remotes, because the node has left.
func (w *remoteTracker) clearRemotes() {
	w.mu.Lock()
	defer w.mu.Unlock()
	clear(w.known)
}

// The callers of the notify methods, queueCallback and remotes hold w.mu.

func (w *remoteTracker) notifyAdded(r Remote) {
	if f := w.added; f != nil {
		w.queueCallback(func() bool { return w.added == f }, func() { (*f)(r) })
	}
}

func (w *remoteTracker) notifyRemoved(r Remote) {
	if f := w.removed; f != nil {
		w.queueCallback(func() bool { return w.removed == f }, func() { (*f)(r) })
	}
}

func (w *remoteTracker) notifyChanged() {
	if f := w.changed; f != nil {
		all := w.remotes()
		w.queueCallback(func() bool { return w.changed == f }, func() { (*f)(all) })
	}
}

// queueCallback queues a call of f, which is skipped if valid returns false by then.
func (w *remoteTracker) queueCallback(valid func() bool, f func()) {
	w.calls = append(w.calls, func() {
		w.mu.Lock()
		ok := valid()
		w.mu.Unlock()
		if ok {
			f()
		}
	})
	select {
	case w.wake <- struct{}{}:
	default:
	}
}

func (w *remoteTracker) remotes() []Remote {
	all := make([]Remote, 0, len(w.known))
	for r := range w.known {
		all = append(all, r)
	}
	slices.Sort(all)
	return all
}

// runCallbacks runs the queued callbacks until ctx ends.
func (w *remoteTracker) runCallbacks(ctx context.Context) {
	me := inside.Goroutine()
	callbackGoroutines.Store(me, nil)
	defer callbackGoroutines.Delete(me)
	for {
		select {
		case <-w.wake:
		case <-ctx.Done():
			return
		}
		w.mu.Lock()
		calls := w.calls
		w.calls = nil
		w.mu.Unlock()
		for _, f := range calls {
			if ctx.Err() == nil {
				f()
			}
		}
	}
}

// callbackGoroutines holds the IDs of the goroutines that run callbacks. All nodes share it, because their
// callbacks may close each other's nodes.
var callbackGoroutines sync.Map

// inCallback reports whether the caller is running inside a callback of any node.
func inCallback() bool {
	n := inside.Goroutine()
	_, ok := callbackGoroutines.Load(n)
	return ok && n != 0
}

// lookUp reports whether r is a remote, and returns a channel that is closed when the next remote joins.
func (w *remoteTracker) lookUp(r Remote) (known bool, joined <-chan struct{}) {
	w.mu.Lock()
	defer w.mu.Unlock()
	_, known = w.known[r]
	return known, w.joined
}
