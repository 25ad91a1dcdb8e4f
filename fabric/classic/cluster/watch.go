package cluster

import (
	"context"
	"slices"
	"sync"

	"github.com/natsfabric/natsfabric/fabric"
	"github.com/natsfabric/natsfabric/internal/inside"
)

// A remoteTracker knows the remotes and calls the callbacks. One goroutine follows the members, and another calls
// the callbacks. So the list of remotes stays up to date while a callback blocks.
type remoteTracker struct {
	wake chan struct{} // capacity 1: has a token if calls are due

	mu    sync.Mutex // guards the fields below
	known map[Remote]struct{}
	// joined is closed when the next remote joins.
	joined chan struct{}
	// calls are the calls that are due. Their number grows while a callback blocks and remotes come and go.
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
	if w.added = nil; f != nil {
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
	if w.removed = nil; f != nil {
		w.removed = &f
	}
}

// RemoteChanged sets a callback that gets all remotes after each change. If there are remotes, f is first
// called with them. It replaces the former callback. If f is nil, there is none.
func (n *Node) RemoteChanged(f func([]Remote)) {
	w := &n.tracker
	w.mu.Lock()
	defer w.mu.Unlock()
	if w.changed = nil; f != nil {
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

// The caller of tellAdded, tellRemoved, tellChanged, call and remotes holds w.mu.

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

// queueCallback adds a call of f, which is left out if valid returns false when its turn comes.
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

// runCallbacks makes the calls that are due, until ctx ends.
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

// callbackGoroutines has the numbers of the goroutines that call callbacks. All nodes share it, because their callbacks may close
// each other's nodes.
var callbackGoroutines sync.Map

// inCallback reports whether a callback of any node has called the caller.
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
