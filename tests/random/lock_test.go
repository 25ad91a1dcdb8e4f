package random

import (
	"context"
	"fmt"
	"time"

	"github.com/natsfabric/natsfabric/lock"
)

// lockLimits makes the second lock a semaphore.
var lockLimits = map[string]int{"lock0": 1, "lock1": 2, "lock2": 1}

func locks() *feature {
	return &feature{
		name:  "locks",
		calls: 140,
		operations: []operation{
			{name: "do", do: doLocked, nestable: true},
			{name: "acquire", do: acquireLock, nestable: true},
			{name: "revoke", do: revokeLock, nestable: true},
			{name: "inspect lock", do: inspectLock, nestable: true},
		},
		serve:     doLocked,
		converged: everyNodeGetsEveryLock,
	}
}

// newLocker fails if the node is leaving.
func (a *actor) newLocker(name string) (*lock.Locker, error) {
	return lock.New(a.node, lock.Config{Limit: lockLimits[name], Grace: pick(a.dice, 0, 0, a.run.lease/10)})
}

func (a *actor) holdLock(ctx context.Context, held *lock.Lock) (release func()) {
	if held.Slot() < 1 || held.Slot() > lockLimits[held.Name()] {
		failf("too many holders of %s: %s has slot %d", held.Name(), a.label, held.Slot())
	}
	return a.hold(fmt.Sprintf("%s slot %d", held.Name(), held.Slot()), held.Token(), whileHeld(ctx))
}

func doLocked(a *actor) {
	name := a.pickName("lock")
	locker, err := a.newLocker(name)
	if err != nil {
		return
	}
	a.callBlocking("Locker.Do "+name, func(ctx context.Context, cb *callbacks) error {
		return locker.Do(ctx, name, func(ctx context.Context, held *lock.Lock) error {
			defer cb.enterWork(a, "the function")()
			defer a.holdLock(ctx, held)()
			a.mayPanic()
			return a.behave(ctx)
		})
	})
}

func acquireLock(a *actor) {
	name := a.pickName("lock")
	locker, err := a.newLocker(name)
	if err != nil {
		return
	}
	what, acquire := "Locker.Acquire ", locker.Acquire
	if a.chance(40) {
		what, acquire = "Locker.TryAcquire ", locker.TryAcquire
	}
	var held *lock.Lock
	err = a.call(what+name, func(ctx context.Context) (err error) {
		held, err = acquire(ctx, name)
		return err
	})
	if err != nil {
		return
	}

	defer a.holdLock(held.Context(), held)()
	release := func(a *actor) {
		a.pause()
		a.call("Lock.Release "+name, held.Release)
	}
	if a.chance(20) {
		a.concurrently(release, release)
	} else {
		release(a)
	}
	if held.Valid() {
		failf("holder after the end: %s of %s is valid after Release", name, a.label)
	}
}

func revokeLock(a *actor) {
	name := a.pickName("lock")
	a.call("lock.Revoke "+name, func(ctx context.Context) error { return errorOf(lock.Revoke(ctx, a.node, name)) })
}

func inspectLock(a *actor) {
	a.callOneOf(map[string]func(context.Context) error{
		"lock.Inspect": func(ctx context.Context) error { return errorOf(lock.Inspect(ctx, a.node, a.pickName("lock"))) },
		"lock.List":    func(ctx context.Context) error { return errorOf(lock.List(ctx, a.node, 10)) },
	})
}

func everyNodeGetsEveryLock(actors []*actor) error {
	for _, a := range actors {
		for _, name := range a.run.allNames("lock") {
			locker, err := a.newLocker(name)
			if err != nil {
				return err
			}
			err = a.call("Locker.Acquire all slots of "+name, func(ctx context.Context) error {
				ctx, cancel := context.WithTimeout(ctx, 10*time.Second)
				defer cancel()
				for range lockLimits[name] {
					held, err := locker.Acquire(ctx, name)
					if err != nil {
						return err
					}
					defer held.Release(ctx)
					defer a.holdLock(held.Context(), held)()
				}
				return nil
			})
			if err != nil {
				return err
			}
		}
	}
	return nil
}
