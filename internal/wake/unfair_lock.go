package wake

import "sync/atomic"

// An UnfairLock is a lock that a running goroutine can take ahead of those that sleep on it, which
// saves a switch between goroutines. A sleeper may never get it, so it suits only interchangeable
// workers. A channel of capacity 1 would pass the lock to the oldest sleeper at every release.
//
// A sync.Mutex will not do, because the holder may wait for work indefinitely. testing/synctest
// does not count a goroutine that waits for a Mutex as durably blocked, so idle workers would stop
// the clock of every test in fake time, including those of users.
type UnfairLock struct {
	held atomic.Bool
	// released is set after each release. The sleeper that receives it either takes the lock, or
	// finds a new holder that will set it again. So the lock never stays free while all others sleep.
	released Signal
}

// NewUnfairLock returns an UnfairLock that is free.
func NewUnfairLock() *UnfairLock { return &UnfairLock{released: NewSignal()} }

// Lock waits until the lock is free, and takes it.
func (l *UnfairLock) Lock() {
	for !l.held.CompareAndSwap(false, true) {
		<-l.released
	}
}

// Unlock frees the lock and wakes one sleeper, without reserving the lock for it.
func (l *UnfairLock) Unlock() {
	l.held.Store(false)
	l.released.Set()
}
