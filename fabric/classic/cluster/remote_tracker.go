package cluster

import (
	"context"
	"slices"
	"sync"
	"time"

	"github.com/natsfabric/natsfabric/fabric"
	"github.com/natsfabric/natsfabric/internal/inside"
)

// A remoteTracker keeps the list of remotes and calls the callbacks. One goroutine tracks the members and
// another calls the callbacks, so the list stays up to date while a callback blocks.
type remoteTracker struct {
	wake chan struct{} // signals that calls is not empty; one pending signal is enough

	mu sync.Mutex // guards the fields below
	// members has the other members of the fabric, and when each process joined. The remotes are those that are not closed.
	members map[Remote]time.Time
	// closed has the processes that CloseRemote has been called for, on either side. The time is that in members, and tells
	// a restarted process from one that has rejoined. It is zero until the process appears in the view.
	closed map[Remote]time.Time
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
	w.members = make(map[Remote]time.Time)
	w.closed = make(map[Remote]time.Time)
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
		if len(w.remotes()) > 0 {
			w.notifyChanged()
		}
	}
}

// trackMembers keeps members up to date. It closes synced when members has all remotes that were here at the start.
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
			w.addMember(r, c.Member.Since)
		case c.Kind == fabric.Left, c.Kind == fabric.Failed:
			w.removeMember(r, c.Kind == fabric.Left)
		}
	}
}

func (w *remoteTracker) addMember(r Remote, since time.Time) {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.members[r] = since
	if closedSince, ok := w.closed[r]; ok && (closedSince.IsZero() || closedSince.Equal(since)) {
		w.closed[r] = since
		return
	}
	delete(w.closed, r)
	w.announce(r)
}

// removeMember removes a member. Unless it has left, the same process may rejoin, and then stays closed.
func (w *remoteTracker) removeMember(r Remote, left bool) {
	w.mu.Lock()
	defer w.mu.Unlock()
	wasRemote := w.isRemote(r)
	delete(w.members, r)
	if left {
		delete(w.closed, r)
	}
	if wasRemote {
		w.notifyRemoved(r)
		w.notifyChanged()
	}
}

// closeRemote makes r no remote, although it stays a member. It returns false if r was closed already.
func (w *remoteTracker) closeRemote(r Remote) bool {
	w.mu.Lock()
	defer w.mu.Unlock()
	_, wasClosed := w.closed[r]
	wasRemote := w.isRemote(r)
	w.closed[r] = w.members[r]
	if wasRemote {
		w.notifyRemoved(r)
		w.notifyChanged()
	}
	return !wasClosed
}

// reopenRemote undoes closeRemote.
func (w *remoteTracker) reopenRemote(r Remote) {
	w.mu.Lock()
	defer w.mu.Unlock()
	_, wasClosed := w.closed[r]
	delete(w.closed, r)
	if wasClosed && w.isRemote(r) {
		w.announce(r)
	}
}

// isClosed reports whether r is closed. A closed process that has failed is not, because its PID may already belong to a
// new process that the view does not show yet.
func (w *remoteTracker) isClosed(r Remote) bool {
	w.mu.Lock()
	defer w.mu.Unlock()
	since, closed := w.closed[r]
	return closed && since.Equal(w.members[r])
}

// broadcastTargets returns where a broadcast must go: to everyone, or to each remote if a member is closed.
func (w *remoteTracker) broadcastTargets() (targets []fabric.PID) {
	w.mu.Lock()
	defer w.mu.Unlock()
	if len(w.closed) == 0 {
		return []fabric.PID{fabric.Everyone}
	}
	for _, r := range w.remotes() {
		targets = append(targets, fabric.PID(r))
	}
	return targets
}

// clearRemotes removes all remotes, because the node has left.
func (w *remoteTracker) clearRemotes() {
	w.mu.Lock()
	defer w.mu.Unlock()
	clear(w.members)
}

// The callers of isRemote, announce, the notify methods, queueCallback and remotes hold w.mu.

func (w *remoteTracker) isRemote(r Remote) bool {
	_, member := w.members[r]
	_, closed := w.closed[r]
	return member && !closed
}

// announce tells the callbacks and the waiting calls of Add that r has become a remote.
func (w *remoteTracker) announce(r Remote) {
	close(w.joined)
	w.joined = make(chan struct{})
	w.notifyAdded(r)
	w.notifyChanged()
}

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
	all := make([]Remote, 0, len(w.members))
	for r := range w.members {
		if w.isRemote(r) {
			all = append(all, r)
		}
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
	return w.isRemote(r), w.joined
}
