// Package own makes a node leave the fabric when the process receives SIGINT or SIGTERM. Programs written
// for the older projects had nothing to release on exit, so they never call Leave themselves.
package own

import (
	"context"
	"os"
	"os/signal"
	"sync"
	"syscall"
	"time"
)

// A Watch waits for the signals that end a process.
type Watch struct {
	stopped chan struct{}
	once    sync.Once
}

// New returns a Watch that has not started.
func New() *Watch { return &Watch{stopped: make(chan struct{})} }

// Stop ends the Watch, or keeps it from starting. The function passed to Start may call Stop.
func (w *Watch) Stop() { w.once.Do(func() { close(w.stopped) }) }

// Start calls leave on SIGINT or SIGTERM, with limit as its timeout. Afterwards the signal has its usual
// effect. A signal that the process ignores stays ignored: it would not end the process, which would then run on without
// its fabric. A shell script makes every program that it starts with "&" ignore SIGINT.
func (w *Watch) Start(ctx context.Context, limit time.Duration, leave func(context.Context) error) {
	signals := make(chan os.Signal, 1) // the first is enough
	for _, s := range []os.Signal{os.Interrupt, syscall.SIGTERM} {
		if !signal.Ignored(s) {
			signal.Notify(signals, s)
		}
	}
	go func() { // until Stop
		defer signal.Stop(signals)
		select {
		case <-w.stopped:
			return
		case s := <-signals:
			ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), limit)
			defer cancel()
			_ = leave(ctx) // if leave fails, the lease expires instead; the process exits either way
			signal.Stop(signals)
			raise(s)
		}
	}()
}

// raise sends a signal to this process, which no longer catches it.
func raise(s os.Signal) {
	self, err := os.FindProcess(os.Getpid())
	if err == nil {
		err = self.Signal(s)
	}
	if err != nil {
		os.Exit(1) // this is for systems on which a process cannot signal itself
	}
}
