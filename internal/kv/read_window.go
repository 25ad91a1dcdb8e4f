package kv

import (
	"container/list"
	"context"
	"errors"
	"sync"
	"time"
)

const (
	// A window of minReadWindow full records takes 170 kB in replies. A single record never waits
	// for its own pages.
	minReadWindow = maxParallel
	maxReadWindow = 16 * maxParallel
	// maxReplyDelay is by how much a reply may be slower than the fastest, before the window
	// shrinks. The window can double before such a reply arrives, which still fits the timeout.
	maxReplyDelay = minRequestTimeout / 4
	// After readWindowTTL without a read, the link or the size of the replies may be different.
	readWindowTTL = time.Second
)

// A readWindow limits how many reads of one kind a process has in flight.
//
// The timeout of a request includes the wait behind earlier replies. So if many records are read in
// parallel, each with its pages in parallel, a slow link makes the last requests time out, and each
// retry fills the link again. A fixed limit would make a distant process slow instead. The window
// therefore grows while replies are prompt, and shrinks when they queue up.
//
// The zero value is ready to use.
type readWindow struct {
	mu        sync.Mutex // guards the fields below
	limit     int
	inFlight  int
	waiting   list.List     // of chan struct{}, which is closed when its read counts as in flight
	fastest   time.Duration // of the replies since the window was reset
	idleSince time.Time     // valid while inFlight is 0
}

// do calls read, which makes one request, when the window has room.
func (w *readWindow) do(ctx context.Context, read func() error) error {
	if err := w.acquire(ctx); err != nil {
		return err
	}
	sent := time.Now()
	err := read()

	w.mu.Lock()
	defer w.mu.Unlock()
	w.adapt(time.Since(sent), err)
	w.release()
	return err
}

func (w *readWindow) acquire(ctx context.Context) error {
	w.mu.Lock()
	if w.inFlight == 0 && time.Since(w.idleSince) > readWindowTTL {
		w.limit = minReadWindow
		w.fastest = maxRequestTimeout
	}
	if w.inFlight < w.limit {
		w.inFlight++
		w.mu.Unlock()
		return nil
	}
	admitted := make(chan struct{})
	place := w.waiting.PushBack(admitted)
	w.mu.Unlock()

	select {
	case <-admitted:
		return nil
	case <-ctx.Done():
	}

	w.mu.Lock()
	defer w.mu.Unlock()
	select {
	case <-admitted:
		w.release()
	default:
		w.waiting.Remove(place)
	}
	return context.Cause(ctx)
}

// adapt changes the limit after a read has ended with err. The caller holds w.mu.
func (w *readWindow) adapt(took time.Duration, err error) {
	if errors.Is(err, context.DeadlineExceeded) {
		w.limit = minReadWindow
	}
	if err != nil {
		return
	}

	w.fastest = min(w.fastest, took)
	switch {
	case took > w.fastest+maxReplyDelay:
		w.limit = max(w.limit-1, minReadWindow)
	case w.waiting.Len() > 0: // a window that is not full says nothing about a larger one
		w.limit = min(w.limit+1, maxReadWindow)
	}
}

// release ends one read, and admits the waiting reads that fit. The caller holds w.mu.
func (w *readWindow) release() {
	w.inFlight--
	for w.inFlight < w.limit && w.waiting.Len() > 0 {
		w.inFlight++
		close(w.waiting.Remove(w.waiting.Front()).(chan struct{}))
	}
	if w.inFlight == 0 {
		w.idleSince = time.Now()
	}
}
