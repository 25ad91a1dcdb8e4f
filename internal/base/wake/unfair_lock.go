package wake

import (
	"sync"
	"time"
)

// maxOvertakeTime is how long a woken goroutine may be overtaken. It is long enough for dozens of
// quick handlers, and far below the 10 ms after which Go preempts a goroutine.
const maxOvertakeTime = 100 * time.Microsecond

// An UnfairLock is a lock for interchangeable workers. A running worker can take it ahead of those
// that sleep on it, which saves a switch between goroutines. A channel of capacity 1 would pass the
// lock to the oldest sleeper at every release.
//
// That lasts only for maxOvertakeTime, after which the running worker goes to sleep. Otherwise no
// worker would sleep during a backlog, and the replies to the process's renewals would wait in Go's
// run queue behind all of them.
//
// A sync.Mutex will not do, because the holder may wait for work indefinitely. testing/synctest
// does not count a goroutine that waits for a Mutex as durably blocked, so idle workers would stop
// the clock of every test in fake time, including those of users.
type UnfairLock struct {
	wakeUp chan struct{} // capacity 1; never full at a send, because one sleeper is woken at a time

	mu       sync.Mutex // guards the fields below, and is never held while waiting
	held     bool
	sleepers int // not counting the woken one
	// wokenAt is when a sleeper was woken that has not run yet, or zero if there is none. There is
	// one whenever the lock is free and has sleepers.
	wokenAt time.Time
}

// NewUnfairLock returns an UnfairLock that is free.
func NewUnfairLock() *UnfairLock { return &UnfairLock{wakeUp: make(chan struct{}, 1)} }

// Lock waits until the lock is free, and takes it.
func (l *UnfairLock) Lock() {
	l.mu.Lock()
	defer l.mu.Unlock()
	for l.held || l.isReserved() {
		l.sleepers++
		l.mu.Unlock()
		<-l.wakeUp
		l.mu.Lock()
		l.wokenAt = time.Time{}
	}
	l.held = true
}

// isReserved reports whether the woken sleeper may no longer be overtaken. The caller holds l.mu.
func (l *UnfairLock) isReserved() bool {
	return !l.wokenAt.IsZero() && time.Since(l.wokenAt) > maxOvertakeTime
}

// Unlock frees the lock, and wakes a sleeper unless one is awake already.
func (l *UnfairLock) Unlock() {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.held = false
	if l.sleepers > 0 && l.wokenAt.IsZero() {
		l.sleepers--
		l.wokenAt = time.Now()
		l.wakeUp <- struct{}{}
	}
}
