package fabric

import (
	"context"
	"sync"
	"time"

	"github.com/natsfabric/natsfabric/internal/coordination/inside"
)

// A callSet has the running handlerCalls of a node. The zero value is empty.
type callSet struct {
	running sync.Map // its keys are of type *handlerCall
}

func (s *callSet) add(c *handlerCall)    { s.running.Store(c, nil) }
func (s *callSet) remove(c *handlerCall) { s.running.Delete(c) }

// all iterates over the calls.
func (s *callSet) all(yield func(*handlerCall) bool) {
	for key := range s.running.Range {
		if !yield(key.(*handlerCall)) {
			return
		}
	}
}

// readsInbox reports whether a call still accepts messages from the node's inbox.
func (s *callSet) readsInbox() bool {
	for c := range s.all {
		if c.queue == nil && c.open.Err() == nil {
			return true
		}
	}
	return false
}

// finishesInbox reports whether a call that reads the node's inbox was asked to finish.
func (s *callSet) finishesInbox() bool {
	for w := range s.finishingWorkers {
		if w.call.queue == nil {
			return true
		}
	}
	return false
}

// closeAll asks all calls to finish, except the prompt ones, which end with the node.
func (s *callSet) closeAll() {
	for c := range s.all {
		if c.backlog != nil {
			c.close(ErrClosed)
		}
	}
}

// unfinished returns how many handlers are running for promised messages, in the calls that were
// asked to finish. It omits the handler that is the caller.
func (s *callSet) unfinished() (count int) {
	caller := inside.Goroutine()
	for w := range s.finishingWorkers {
		if w.isBusy() && w.promised.Load() && w.goroutine.Load() != caller {
			count++
		}
	}
	return count
}

// finishingWorkers iterates over the running workers of the calls that finish their backlog.
func (s *callSet) finishingWorkers(yield func(*workerState) bool) {
	for c := range s.all {
		if c.backlog == nil || c.open.Err() == nil {
			continue
		}
		for i := range c.workers {
			if w := &c.workers[i]; !w.exited.Load() && !yield(w) {
				return
			}
		}
	}
}

// awaitHandlers waits for the calls that were asked to finish, but not for a handler that is the
// caller. It waits only briefly for handlers whose contexts have ended, so that one that ignores
// its context cannot keep the node. It reports whether handlers have used up the time of ctx.
func (tp *transport) awaitHandlers(ctx context.Context) (timedOut bool) {
	caller := inside.Goroutine()
	var giveUp time.Time
	running := false
	_ = tp.poll(ctx, func() bool { // the caller counts what is left
		running = false
		hasTime := false
		for w := range tp.handlers.calls.finishingWorkers {
			if w.goroutine.Load() == caller {
				continue
			}
			running = true
			hasTime = hasTime || w.finishLimit(ctx).Err() == nil
		}

		switch {
		case !running:
			return true
		case hasTime:
			giveUp = time.Time{}
			return false
		case giveUp.IsZero():
			giveUp = time.Now().Add(min(leaveStepTimeout, time.Until(tp.finishDeadline(ctx))/2))
		}
		return time.Now().After(giveUp)
	})
	return running && ctx.Err() != nil
}
