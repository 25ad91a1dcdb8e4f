// Package registry holds the objects that other packages attach to one node: values that all users of the node
// share, names that only one user may have, and the status of the node's balance groups.
package registry

import (
	"maps"
	"slices"
	"sync"
	"sync/atomic"

	"github.com/natsfabric/natsfabric/internal/base/latest"
)

// A Registry belongs to one node. The zero Registry is empty. It is safe for concurrent use.
type Registry struct {
	LockWaits LockWaits
	Tokens    HeldTokens

	mu         sync.Mutex // guards the maps and leaveHooks
	reserved   map[string]bool
	shared     map[string]any
	groups     map[string]func() GroupStatus
	checks     map[string]func() string
	handled    map[string]*atomic.Uint64
	leaveHooks []func()

	groupCount latest.Value[int]
}

// Reserve takes a name for one user of the node until release is called. ok is false if the name is taken. It keeps,
// for example, two groups of the same name from writing the same key.
func (r *Registry) Reserve(name string) (release func(), ok bool) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.reserved[name] {
		return nil, false
	}
	if r.reserved == nil {
		r.reserved = map[string]bool{}
	}
	r.reserved[name] = true
	return sync.OnceFunc(func() {
		r.mu.Lock()
		defer r.mu.Unlock()
		delete(r.reserved, name)
	}), true
}

// Shared returns the value that is registered under name. If there is none, it calls create and registers the
// result. create must not use the Registry. All callers of one name must use the same type.
func (r *Registry) Shared[T any](name string, create func() (T, error)) (T, error) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if v, ok := r.shared[name]; ok {
		return v.(T), nil
	}
	v, err := create()
	if err != nil {
		return v, err
	}
	if r.shared == nil {
		r.shared = map[string]any{}
	}
	r.shared[name] = v
	return v, nil
}

// OnLeaveCall registers f to run at the start of every call of the node's Leave, on the caller's goroutine.
func (r *Registry) OnLeaveCall(f func()) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.leaveHooks = append(r.leaveHooks, f)
}

// RunLeaveHooks calls the functions of [Registry.OnLeaveCall].
func (r *Registry) RunLeaveHooks() {
	r.mu.Lock()
	hooks := r.leaveHooks
	r.mu.Unlock()
	for _, f := range hooks {
		f()
	}
}

// A GroupStatus is what a node holds in one balance group. Monitoring reads it.
type GroupStatus struct {
	Group string
	Held  int // indices or partitions that the node may work on at this moment
	Total int // indices or partitions of the whole group
	// Lacks describes what the member has requested and not received. It is empty if the member has everything.
	Lacks string
}

// RegisterGroup registers the node's membership in a group. [Registry.GroupStatuses] calls status until done is called.
func (r *Registry) RegisterGroup(group string, status func() GroupStatus) (done func()) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.groups == nil {
		r.groups = map[string]func() GroupStatus{}
	}
	r.groups[group] = status
	r.groupCount.Store(len(r.groups))
	return func() {
		r.mu.Lock()
		defer r.mu.Unlock()
		delete(r.groups, group)
		r.groupCount.Store(len(r.groups))
	}
}

// Groups returns the number of the node's balance groups, and a channel that is closed when it changes.
func (r *Registry) Groups() (int, <-chan struct{}) { return r.groupCount.Load() }

// GroupStatuses returns the node's status in each of its balance groups, in any order.
func (r *Registry) GroupStatuses() (all []GroupStatus) {
	r.mu.Lock()
	groups := slices.Collect(maps.Values(r.groups))
	r.mu.Unlock()
	for _, status := range groups {
		all = append(all, status())
	}
	return all
}

// AddReadinessCheck registers a check under a name until remove is called. check returns why the node cannot do its
// work, or "" if it can.
func (r *Registry) AddReadinessCheck(name string, check func() string) (remove func()) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.checks == nil {
		r.checks = map[string]func() string{}
	}
	r.checks[name] = check
	return func() {
		r.mu.Lock()
		defer r.mu.Unlock()
		delete(r.checks, name)
	}
}

// FailedChecks runs the readiness checks, and returns the reasons of those that fail, sorted.
func (r *Registry) FailedChecks() (reasons []string) {
	r.mu.Lock()
	checks := slices.Collect(maps.Values(r.checks))
	r.mu.Unlock()
	for _, check := range checks {
		if reason := check(); reason != "" {
			reasons = append(reasons, reason)
		}
	}
	slices.Sort(reasons)
	return reasons
}

// HandledCounter returns the counter of the stream messages that the node has handled for a consumer group. It outlasts
// the node's membership in the group, so that the metric never falls.
func (r *Registry) HandledCounter(group string) *atomic.Uint64 {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.handled == nil {
		r.handled = map[string]*atomic.Uint64{}
	}
	if r.handled[group] == nil {
		r.handled[group] = new(atomic.Uint64)
	}
	return r.handled[group]
}

// HandledCounts returns the values of the counters of [Registry.HandledCounter], by group.
func (r *Registry) HandledCounts() map[string]uint64 {
	r.mu.Lock()
	defer r.mu.Unlock()
	counts := make(map[string]uint64, len(r.handled))
	for group, counter := range r.handled {
		counts[group] = counter.Load()
	}
	return counts
}
