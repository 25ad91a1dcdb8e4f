// Package wake lets one goroutine sleep until other goroutines have work for it. The others never block.
package wake

import "sync"

// A Signal wakes the goroutine that receives from it, which then checks what has changed.
type Signal chan struct{}

// NewSignal returns a Signal that is not set.
func NewSignal() Signal { return make(Signal, 1) }

// Set wakes the receiver, now or when it next receives. Several calls may wake it only once.
func (s Signal) Set() {
	select {
	case s <- struct{}{}:
	default:
	}
}

// Clear takes back a Set that nobody has received yet.
func (s Signal) Clear() {
	select {
	case <-s:
	default:
	}
}

// A Queue carries values from any goroutines to the one that calls Run.
type Queue[T any] struct {
	added Signal

	mu     sync.Mutex // guards the fields below
	values []T
	busy   bool // the function of Run has not returned
}

// NewQueue returns an empty Queue.
func NewQueue[T any]() *Queue[T] { return &Queue[T]{added: NewSignal()} }

// Add appends v.
func (q *Queue[T]) Add(v T) { q.Offer(v, -1) }

// Offer appends v, or returns false if limit values are already queued. A negative limit means no limit.
func (q *Queue[T]) Offer(v T, limit int) bool {
	q.mu.Lock()
	defer q.mu.Unlock()
	if limit >= 0 && len(q.values) >= limit {
		return false
	}
	q.values = append(q.values, v)
	q.added.Set()
	return true
}

// Run repeatedly calls f with all queued values, in order, until done is closed.
func (q *Queue[T]) Run(done <-chan struct{}, f func([]T)) {
	for {
		select {
		case <-q.added:
		case <-done:
			return
		}
		for values := q.Take(); len(values) > 0; values = q.Take() {
			f(values)
			select {
			case <-done:
				return
			default:
			}
		}
	}
}

// Take removes and returns all values. If there are any, the queue is not idle until the next call.
func (q *Queue[T]) Take() []T {
	q.mu.Lock()
	defer q.mu.Unlock()
	values := q.values
	q.values, q.busy = nil, len(values) > 0
	return values
}

// Idle reports whether no value waits or is being handled.
func (q *Queue[T]) Idle() bool {
	q.mu.Lock()
	defer q.mu.Unlock()
	return len(q.values) == 0 && !q.busy
}
