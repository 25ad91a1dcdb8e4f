package random

import (
	"context"
	"fmt"

	"github.com/natsfabric/natsfabric/fabric"
	"github.com/natsfabric/natsfabric/lock"
	"github.com/natsfabric/natsfabric/status"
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
		serve:         func(a *actor) { a.serveEachName("lock", serveLock) },
		leads:         true,
		keys:          []string{"n._.lock."},
		converged:     everyNodeGetsEveryLock,
		advances:      everyNodeGetsEveryLock,
		compareStatus: compareLockHolders,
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
	return a.hold(slotName(held.Name(), held.Slot()), held.Token(), whileHeld(ctx))
}

func slotName(lockName string, slot int) string { return fmt.Sprint(lockName, " slot ", slot) }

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

// serveLock takes the lock once. It keeps it for so long that the three nodes need all slots, and
// so briefly that each gets a turn in every lease.
func serveLock(a *actor, name string) {
	locker, err := a.newLocker(name)
	if err != nil {
		return
	}
	a.callBlocking("Locker.Do "+name, func(ctx context.Context, cb *callbacks) error {
		return locker.Do(ctx, name, func(ctx context.Context, held *lock.Lock) error {
			defer cb.enterWork(a, "the function")()
			defer a.holdLock(ctx, held)()
			a.recordEffect(name+" at "+a.name, nil)
			a.recordEffect(slotName(name, held.Slot()), nil)
			if a.run.workersAreDone() {
				sleep(ctx, a.between(a.run.lease/6, a.run.lease/5))
			}
			return nil
		})
	})
}

func everyNodeGetsEveryLock(actors []*actor) error {
	r := actors[0].run
	for _, name := range r.allNames("lock") {
		for _, a := range actors {
			if a.mayLead && r.effects.lastBy(name+" at "+a.name) == nil {
				return fmt.Errorf("%s has not got %s", a.name, name)
			}
		}
		for slot := 1; slot <= min(lockLimits[name], countCandidates(actors)); slot++ {
			if r.effects.lastBy(slotName(name, slot)) == nil {
				return fmt.Errorf("nobody has got %s", slotName(name, slot))
			}
		}
	}
	return nil
}

// compareLockHolders accepts a holder that has not learned of its slot yet, or is releasing it.
func compareLockHolders(r *run, _ []*actor, snapshot *status.Fabric) error {
	shown := map[string]fabric.PID{}
	for _, l := range snapshot.Locks.Busiest {
		for _, holder := range l.Holders {
			shown[slotName(l.Name, holder.Slot)] = holder.PID
		}
	}

	for _, name := range r.allNames("lock") {
		for slot := 1; slot <= lockLimits[name]; slot++ {
			resource := slotName(name, slot)
			// With distant servers, a read can outlast a holder's turn, and then shows a predecessor.
			if shown[resource] != "" && r.holders.wasTakenAfter(resource, r.statusReadBegan) {
				continue
			}
			if holder := r.holders.holderOf(resource); holder != nil && shown[resource] != holder.node.PID() {
				return fmt.Errorf("it shows the holder %q of %s, want %s", shown[resource], resource, holder.name)
			}
		}
	}
	return nil
}
