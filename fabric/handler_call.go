package fabric

import (
	"context"
	"sync"
	"sync/atomic"

	"github.com/natsfabric/natsfabric/internal/coordination/inside"
	"github.com/natsfabric/natsfabric/internal/coordination/work"
)

// A handlerCall is one call of Handle, HandleByKey, Serve or HandleTopic. It stops in three steps:
//
//  1. open ends. The call seals its queue, which fixes the messages that it has accepted.
//  2. The workers start those messages, for as long as backlog allows.
//  3. The context of the handlers ends, FinishTimeout after the last start.
//
// A prompt call, which has no backlog, takes all steps at once: see work.Prompt. The call of a
// balance group takes step 1 last: see handlerQueue.finish.
type handlerCall struct {
	runner *handlerRunner
	queue  *handlerQueue // nil if the call reads the node's inbox
	inbox  *inbox

	open    context.Context
	close   context.CancelCauseFunc // ends open
	backlog *work.Backlog
	seal    func()          // takes step 1 once, and returns when that is complete
	ctx     context.Context // that of the handlers
	workers []workerState

	unfollow []func() bool
}

// A workerState is the state of one goroutine of a handlerCall. It is a value in the handler's
// context.
type workerState struct {
	call *handlerCall
	ctx  context.Context // the parent of each message's context

	// outcome is that of the worker's latest message. It stays nil in a prompt call.
	outcome  atomic.Pointer[work.Outcome]
	outcomes work.OutcomeSlab // only the worker's goroutine uses it

	inPromptHandler atomic.Bool // the handler of a prompt call is running

	goroutine atomic.Uint64
	exited    atomic.Bool
	surplus   atomic.Bool // its message is surplus: see callClass
	promised  atomic.Bool // see Message.isPromised

	_ [64]byte // each worker writes its state for every message, so they must not share a cache line
}

type workerKey struct{}

// workerOf returns the worker whose handler has got ctx or one of its parents, or nil.
func workerOf(ctx context.Context) *workerState {
	worker, _ := ctx.Value(workerKey{}).(*workerState)
	return worker
}

// isBusy reports whether the worker's handler is running.
func (w *workerState) isBusy() bool {
	if outcome := w.outcome.Load(); outcome != nil {
		return !outcome.HasReturned()
	}
	return w.inPromptHandler.Load()
}

// finishLimit returns the context until whose end a Leave under ctx waits for the worker.
func (w *workerState) finishLimit(ctx context.Context) context.Context {
	outcome := w.outcome.Load()
	if outcome == nil || outcome.HasReturned() {
		return w.ctx
	}
	if outcome.Covers(ctx) { // the handler may be waiting for that Leave, even under Held
		return w.ctx
	}
	return outcome.Limit()
}

// newCall returns a call that reads q, or the node's inbox if q is nil. The caller must call run.
func (r *handlerRunner) newCall(ctx context.Context, q *handlerQueue, workers int) *handlerCall {
	c := &handlerCall{runner: r, queue: q, inbox: r.inbox, workers: make([]workerState, max(workers, 1))}
	if q != nil {
		c.inbox = q.inbox
	}
	c.open, c.close = context.WithCancelCause(ctx)
	c.ctx = c.open

	starting := c.open
	switch {
	case q != nil && q.finish != nil:
		c.beginBacklog(q.finish)
	case !work.IsPrompt(ctx):
		c.beginBacklog(c.open)
		starting = c.backlog.Starting()
	}
	if q != nil { // a handler may run for long, and what is left should go elsewhere meanwhile
		c.follow(starting, q.stop)
	}
	c.follow(r.scope.Ctx, func() { c.stop(ErrClosed) })

	for i := range c.workers {
		w := &c.workers[i]
		w.call = c
		w.ctx = context.WithValue(c.ctx, workerKey{}, w)
		w.outcomes = work.NewOutcomeSlab(w.ctx)
	}
	return c
}

// beginBacklog puts the handlers under the rule for stopping. The end of finish is their request to
// finish.
func (c *handlerCall) beginBacklog(finish context.Context) {
	c.backlog = c.runner.draining.work.NewBacklog(finish)
	c.ctx = c.backlog.Context()
	c.seal = once(c.stopAccepting)
	c.follow(c.open, c.seal) // all workers may be busy
}

// follow calls f when ctx ends, unless the call has ended by then.
func (c *handlerCall) follow(ctx context.Context, f func()) {
	c.unfollow = append(c.unfollow, context.AfterFunc(ctx, f))
}

// once is sync.OnceFunc for a function that may wait for a timer. Later callers wait on a channel,
// because a goroutine that waits for a mutex stops the clock of testing/synctest forever.
func once(f func()) func() {
	var begun atomic.Bool
	done := make(chan struct{})
	return func() {
		if begun.Swap(true) {
			<-done
			return
		}
		defer close(done)
		f()
	}
}

// run calls work for each worker, one of them in the caller's goroutine, and waits for all.
func (c *handlerCall) run(work func(*workerState) error) error {
	c.runner.calls.add(c)
	defer c.runner.calls.remove(c)
	defer c.stop(nil)
	defer func() {
		for _, unfollow := range c.unfollow {
			unfollow()
		}
	}()

	runWorker := func(w *workerState) error {
		w.goroutine.Store(inside.Goroutine())
		defer w.exited.Store(true)
		return work(w)
	}
	var wg sync.WaitGroup
	for i := range c.workers[1:] {
		wg.Go(func() { _ = runWorker(&c.workers[i+1]) })
	}
	err := runWorker(&c.workers[0])
	wg.Wait() // not deferred, because a panic would then wait here until the context ends
	return err
}

// stop cancels all contexts of the call at once.
func (c *handlerCall) stop(cause error) {
	if c.backlog != nil {
		c.backlog.Stop(cause)
	}
	c.close(cause)
}

// stopAccepting implements seal.
func (c *handlerCall) stopAccepting() {
	if c.queue != nil {
		c.queue.seal(c.backlog.Starting())
		return
	}
	c.runner.pauseUnreadInbox()
}

// take returns the next message for a worker. Once open has ended, it returns only the messages
// that the call has accepted, and then the cause.
func (c *handlerCall) take() (*Message, error) {
	m, err := c.inbox.take(c.open, c.runner.scope.Done, nil, taker{isWorker: true})
	if err == nil || c.backlog == nil || c.open.Err() == nil {
		return m, err
	}

	c.seal()
	if m := c.inbox.takeAccepted(c.backlog.Start); m != nil {
		return m, nil
	}
	return nil, err
}

// mayStart reports whether a worker may start m, which take has returned earlier. Durable messages
// stay stored, so they are no part of the backlog.
func (c *handlerCall) mayStart(m *Message) bool {
	if c.backlog == nil || c.open.Err() == nil {
		return true
	}
	return !m.isMail() && c.backlog.Start()
}
