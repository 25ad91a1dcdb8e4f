package random

import (
	"context"
	"fmt"
	"maps"
	"slices"
	"strings"
	"sync/atomic"

	"github.com/natsfabric/natsfabric/balance"
	"github.com/natsfabric/natsfabric/fabric"
	"github.com/natsfabric/natsfabric/status"
)

// indexName is the name of an index or partition in the effect ledger.
func indexName(i int) string { return fmt.Sprint("index ", i) }

// serveGroup stores checkpoints for the indices that its callbacks have got.
func serveGroup(a *actor) {
	m, cfg := a.newMember()
	if m.join(cfg) != nil {
		return
	}
	defer m.leave(a)

	for a.awaitNextUnit(a.ctx) {
		m.assignedMu.Lock()
		indices := slices.Sorted(maps.Keys(m.assigned))
		m.assignedMu.Unlock()

		ctx, cancel := context.WithTimeout(a.ctx, a.run.lease)
		for _, i := range indices {
			a.storeCheckpoint(ctx, i, func(key string) error { return m.group.Put(ctx, i, key, a.newData()) })
		}
		cancel()
	}
}

// serveTasks runs the loop of the manual, which returns the first error.
func serveTasks(a *actor) {
	m, cfg := a.newMember()
	cfg.Restart = a.chance(50)
	if a.chance(70) {
		cfg.OnAssign, cfg.OnRevoke, cfg.OnChange = nil, nil, nil
	}

	what := fmt.Sprintf("balance.Run (%d workers, restart %t)", cfg.Workers, cfg.Restart)
	var joined atomic.Bool
	err := a.callUntil(a.ctx, &m.callbacks, what, func(ctx context.Context) error {
		return balance.Run(ctx, a.node, cfg, func(ctx context.Context, task *balance.Task) error {
			joined.Store(true)
			defer m.enterWork(a, fmt.Sprint("the function for ", task))()
			token, _ := task.Token() // 0 unless the group is strict
			defer a.hold(m.resourceName("task", task.Index()), token, whileHeld(ctx))()

			held := fabric.Held(ctx)
			for ctx.Err() == nil {
				err := a.storeCheckpoint(held, task.Index(), func(key string) error { return task.Put(held, key, a.newData()) })
				if err != nil {
					return err
				}
				a.awaitNextUnit(ctx)
			}
			return nil
		})
	})
	if joined.Load() { // joining may fail: the exception to "Work resumes after a fault"
		a.checkReturn(what, err)
	}
}

// storeCheckpoint records an effect of an index. Only a strict group can store a value.
func (a *actor) storeCheckpoint(ctx context.Context, i int, put func(key string) error) error {
	if a.run.groupMode == balance.Overlap {
		return a.recordEffect(indexName(i), ctx.Err())
	}
	return a.recordEffect(indexName(i), put(fmt.Sprint("checkpoint", i)))
}

func (a *actor) setEvicted(group string, p *process, evicted bool) {
	pid := p.node.PID()
	var err error
	if evicted {
		err = a.callWithin(a.moveTimeout(), fmt.Sprint("balance.Evict ", pid, " from ", group), func(ctx context.Context) error {
			return balance.Evict(ctx, a.node, group, pid, nil)
		})
	} else {
		err = a.callWithin(a.run.lease/2, fmt.Sprint("balance.Restore ", pid, " in ", group), func(ctx context.Context) error {
			return balance.Restore(ctx, a.node, group, pid)
		})
	}
	if err != nil {
		a.run.evictionFailed.Store(true)
	}
}

// repeatEvictions repeats the calls of Evict and Restore, but only if one has failed ("An
// interrupted call says what it may have done"), if a lost store may have forgotten one ("NATS has
// lost its data" in docs/troubleshooting.md), or if workers have evicted members at random.
func repeatEvictions(actors []*actor, group string) {
	r := actors[0].run
	if !r.evictionFailed.Load() && r.storeLosses.Load() == 0 && !r.hasWorkers() {
		return
	}
	for _, a := range actors {
		actors[0].setEvicted(group, a.process, a.evicted.Load())
	}
}

func everyIndexWorks(actors []*actor) error {
	err := actors[0].run.checkIndices(actors)
	if err != nil {
		repeatEvictions(actors, groupName)
	}
	return err
}

// everyIndexAdvances accepts an uneven division: "A broken link" in docs/reference/servers.md.
func everyIndexAdvances(actors []*actor) error {
	r := actors[0].run
	total := r.groupPartitions
	if total == 0 {
		for _, a := range actors {
			total += a.groupWorkers
		}
	}

	for i := range total {
		if r.effects.lastBy(indexName(i)) == nil {
			return fmt.Errorf("index %d of %d has had no effect", i, total)
		}
	}
	return nil
}

// checkIndices compares the effects with an even division among the actors' nodes.
func (r *run) checkIndices(actors []*actor) error {
	active := slices.DeleteFunc(slices.Clone(actors), func(a *actor) bool { return a.evicted.Load() })
	want := map[*process]int{}
	total := r.groupPartitions
	for _, a := range active {
		if r.groupPartitions > 0 {
			want[a.process] = r.groupPartitions / len(active)
		} else {
			want[a.process] = a.groupWorkers
			total += a.groupWorkers
		}
	}

	got := map[*process]int{}
	for i := range total {
		p := r.effects.lastBy(indexName(i))
		if p == nil {
			return fmt.Errorf("index %d of %d has had no effect", i, total)
		}
		got[p]++
	}
	for _, a := range actors {
		if got[a.process] != want[a.process] {
			return fmt.Errorf("%s works on %d indices, want %d", a.name, got[a.process], want[a.process])
		}
	}
	return nil
}

func compareIndexHolders(r *run, _ []*actor, snapshot *status.Fabric) error {
	i := slices.IndexFunc(snapshot.Groups, func(g status.Group) bool { return g.Name == groupName })
	if i < 0 {
		return fmt.Errorf("it does not list %s", groupName)
	}

	g := snapshot.Groups[i]
	shown := map[int]fabric.PID{}
	for _, holder := range g.Members {
		for _, index := range parseIndices(holder.Indices) {
			shown[index] = holder.PID
		}
	}
	for index := range g.Total {
		if p := r.effects.lastBy(indexName(index)); p != nil && shown[index] != p.node.PID() {
			return fmt.Errorf("it shows the holder %q of index %d, want %s", shown[index], index, p.name)
		}
	}
	return nil
}

// parseIndices parses a list such as "0-3,7".
func parseIndices(list string) (indices []int) {
	for part := range strings.SplitSeq(list, ",") {
		var first, last int
		switch parsed, _ := fmt.Sscanf(part, "%d-%d", &first, &last); parsed {
		case 1:
			indices = append(indices, first)
		case 2:
			for i := first; i <= last; i++ {
				indices = append(indices, i)
			}
		}
	}
	return indices
}

// stalledGroup leaves out a group that all members have left in good order.
func stalledGroup(s *stoppage) []string {
	stalled := s.crashed
	if len(s.survivors) > 0 {
		stalled = s.run.checkIndices(s.survivors) != nil
	}
	if stalled {
		return []string{groupName}
	}
	return nil
}
