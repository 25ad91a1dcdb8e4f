package random

import (
	"context"
	"errors"
	"fmt"
	"runtime"
	"slices"
	"sync"
	"time"

	"github.com/natsfabric/natsfabric/fabric"
)

var (
	errCallback = errors.New("the callback fails")
	// errPanic is the only value with which a callback panics, and the only one that is recovered.
	errPanic = errors.New("the callback panics")
)

// patientTimeout is the timeout of a patient actor's calls.
const patientTimeout = 20 * time.Second

// An actor makes random choices and calls for one operation on one node.
type actor struct {
	*process
	*dice
	run   *run
	label string
	ctx   context.Context // ends when the actor should finish its operation

	// A patient actor behaves as a healthy program does: its calls have enough time, and its
	// callbacks succeed.
	patient  bool
	isWorker bool
	nested   bool // it acts inside a callback
	// receivesInOrder is set if it alone reads the inbox, and takes one message at a time.
	receivesInOrder bool
}

func (r *run) newActor(ctx context.Context, p *process, role string, d *dice) *actor {
	return &actor{process: p, dice: d, run: r, label: p.name + "/" + role, ctx: ctx}
}

// fork returns an actor for another goroutine or a callback.
func (a *actor) fork(ctx context.Context) *actor {
	forked := *a
	forked.dice = a.split()
	forked.ctx = ctx
	return &forked
}

func (a *actor) logf(format string, args ...any) { logf(a.label+" "+format, args...) }

// pickName returns the name of an election, a job or a lock. Workers mostly use one name after the
// other, so that they compete for it from its first use on.
func (a *actor) pickName(kind string) string {
	r := a.run
	if a.isWorker && a.chance(85) {
		return fmt.Sprint(kind, min(int(r.callsMade.Load())*r.names/r.calls, r.names-1))
	}
	return fmt.Sprint(kind, a.below(r.names))
}

// allNames returns every result of pickName.
func (r *run) allNames(kind string) (names []string) {
	for i := range r.names {
		names = append(names, fmt.Sprint(kind, i))
	}
	return names
}

// concurrently calls the functions in goroutines of their own, and waits for them.
func (a *actor) concurrently(functions ...func(*actor)) {
	var wg sync.WaitGroup
	for _, f := range functions {
		forked := a.fork(a.ctx)
		wg.Go(func() { f(forked) })
	}
	wg.Wait()
}

// repeat calls f a few times or never, with pauses.
func (a *actor) repeat(f func()) {
	for range a.below(4) {
		f()
		a.pause()
	}
}

// pause waits for a random time, which is often zero.
func (a *actor) pause() {
	switch a.below(4) {
	case 0:
	case 1:
		sleep(a.ctx, a.between(time.Microsecond, a.run.tempo))
	default:
		sleep(a.ctx, a.between(a.run.tempo/10, a.run.tempo))
	}
}

// stay waits for a time in which a member of a group often gets work.
func (a *actor) stay() {
	if a.chance(80) {
		sleep(a.ctx, a.between(50*time.Millisecond, 700*time.Millisecond))
	}
}

// seldom keeps a quick operation from using up the plan's calls before the members get work.
func seldom(do func(*actor)) func(*actor) {
	return func(a *actor) {
		if sleep(a.ctx, a.between(200*time.Millisecond, time.Second)) {
			do(a)
		}
	}
}

// joiner returns an actor that is often patient, because joining a group outlasts most contexts.
func (a *actor) joiner() *actor {
	joiner := a.fork(a.ctx)
	joiner.patient = a.patient || a.chance(60)
	return joiner
}

// takeTurn calls f while it holds the mutex. If that is taken, it seldom calls f, because the node
// is in the group already and would only be refused.
func (a *actor) takeTurn(membership *sync.Mutex, f func()) {
	switch {
	case membership.TryLock():
		defer membership.Unlock()
		f()
	case a.patient || a.chance(1):
		f()
	default:
		sleep(a.ctx, 100*time.Millisecond)
	}
}

// newContext returns a context that ends at a random moment: before the call, between its first
// steps, or while it waits.
func (a *actor) newContext() (context.Context, context.CancelFunc) {
	if a.patient {
		return context.WithTimeout(context.WithoutCancel(a.ctx), patientTimeout)
	}

	ctx, cancel := context.WithCancel(a.ctx)
	timeout := a.between(a.run.tempo, 10*a.run.tempo)
	switch n := a.below(100); {
	case n < 4:
		cancel()
	case n < 12:
		// Without delays and latency, a call takes no fake time, so no timer can interrupt it.
		go func(yields int) {
			for range yields {
				runtime.Gosched()
			}
			cancel()
		}(a.below(40))
	case n < 24:
		timeout = a.between(time.Microsecond, 20*time.Millisecond)
	case n < 40:
		timeout = a.between(a.run.lease/4, 2*a.run.lease)
	}

	if a.chance(50) {
		timer := time.AfterFunc(timeout, cancel)
		return ctx, func() {
			timer.Stop()
			cancel()
		}
	}
	ctx, cancelTimeout := context.WithTimeout(ctx, timeout)
	return ctx, func() {
		cancelTimeout()
		cancel()
	}
}

// behave is the body of a callback. It may call the API, take its time, overrun ctx, and fail.
func (a *actor) behave(ctx context.Context) error {
	if a.patient {
		return nil
	}

	inside := a.fork(pick(a.dice, ctx, fabric.Held(ctx)))
	inside.nested = true
	if !a.nested && a.chance(15) {
		nestable := slices.DeleteFunc(slices.Clone(a.run.operations), func(op operation) bool { return !op.nestable })
		if len(nestable) > 0 {
			pick(a.dice, nestable...).do(inside)
		}
	}

	inside.pause()
	if a.chance(10) {
		time.Sleep(a.between(time.Microsecond, a.run.tempo))
	}
	if a.chance(20) {
		return errCallback
	}
	if a.chance(70) {
		return ctx.Err()
	}
	return nil
}

// mayPanic is for callbacks that run in the goroutine of the call, which recovers.
func (a *actor) mayPanic() {
	if !a.patient && a.chance(5) {
		panic(errPanic)
	}
}

// sleep reports whether it has slept for the whole time.
func sleep(ctx context.Context, d time.Duration) bool {
	timer := time.NewTimer(d)
	defer timer.Stop()
	select {
	case <-timer.C:
		return true
	case <-ctx.Done():
		return false
	}
}
