package random

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"sync/atomic"
	"time"

	"github.com/nats-io/nats.go"

	"github.com/natsfabric/natsfabric/balance"
	"github.com/natsfabric/natsfabric/fabric"
)

const groupName = "group"

func groups() *feature {
	return &feature{
		name:  "groups",
		calls: 130,
		operations: []operation{
			{name: "join group", do: func(a *actor) { a.takeTurn(&a.inGroup, func() { pick(a.dice, joinGroup, joinGroup, runTasks)(a) }) }},
			{name: "observe group", do: seldom(observeGroup)},
			{name: "evict", do: seldom(evictMember), nestable: true},
			{name: "delete group", do: seldom(deleteGroup)},
		},
		serve:         func(a *actor) { a.takeTurn(&a.inGroup, func() { pick(a.dice, serveGroup, serveTasks, serveTasks)(a) }) },
		keys:          []string{"o.group.", "o.group.", "d.group."},
		move:          func(operator *actor, p *process, away bool) { operator.setEvicted(groupName, p, away) },
		converged:     everyIndexWorks,
		advances:      everyIndexAdvances,
		compareStatus: compareIndexHolders,
		stalled:       stalledGroup,
	}
}

// A member is the program's side of one membership.
type member struct {
	*actor
	callbacks
	group *balance.Group

	mayBeReady atomic.Bool // it has joined ready, or SetReady(true) was called
	changes    atomic.Int32
	inCallback atomic.Bool

	assignedMu sync.Mutex
	assigned   map[int]func() // for each index, the function that records the end of its work
}

// resourceName returns the name under which an index, or its task, has one holder.
func (m *member) resourceName(kind string, i int) string {
	if m.run.groupMode == balance.Overlap {
		return fmt.Sprint(kind, " ", i, " at ", m.name) // other processes may have it too, for a moment
	}
	return fmt.Sprint(kind, " ", i)
}

func (a *actor) newMember() (*member, balance.Config) {
	r := a.run
	m := &member{actor: a, assigned: map[int]func(){}}
	m.owner = "the group"
	cfg := balance.Config{
		Group: groupName, Mode: r.groupMode, Layout: r.groupLayout, Partitions: r.groupPartitions, Rejoin: r.groupRejoin,
		Workers: a.groupWorkers, MoveBudget: r.groupMoveBudget, Probation: time.Second, SharedKeys: true,
		OnAssign: m.onAssign, OnRevoke: m.onRevoke, OnChange: m.onChange,
	}
	if !a.patient {
		cfg.Workers = 1 + a.below(2)
		cfg.NotReady = a.chance(50)
	}
	if cfg.Partitions > 0 {
		cfg.OnRequest = a.echo(&m.callbacks)
	}
	m.mayBeReady.Store(!cfg.NotReady)
	return m, cfg
}

// enterSerial also checks that the callbacks for changes run one at a time.
func (m *member) enterSerial(what string) (exit func()) {
	exitWork := m.enterWork(m.actor, what)
	if m.inCallback.Swap(true) {
		failf("concurrent callbacks: %s of %s begins during another one", what, m.label)
	}
	return func() {
		m.inCallback.Store(false)
		exitWork()
	}
}

func (m *member) onChange(share balance.Share) {
	defer m.enterSerial(fmt.Sprint("OnChange ", share))()
	if m.changes.Add(1) == 1 {
		m.mayPanic()
	}
}

func (m *member) onAssign(ctx context.Context, indices []int) {
	defer m.enterSerial(fmt.Sprint("OnAssign ", indices))()
	if !m.mayBeReady.Load() {
		failf("work for a member that is not ready: %s gets %v", m.label, indices)
	}

	for _, i := range indices {
		release := m.hold(m.resourceName("index", i), 0, whileHeld(ctx))
		m.assignedMu.Lock()
		m.assigned[i] = release
		m.assignedMu.Unlock()
	}
	m.behave(ctx)
}

func (m *member) onRevoke(ctx context.Context, indices []int) {
	defer m.enterSerial(fmt.Sprint("OnRevoke ", indices))()
	m.behave(ctx)

	m.assignedMu.Lock()
	defer m.assignedMu.Unlock()
	for _, i := range indices {
		if release := m.assigned[i]; release != nil {
			release()
			delete(m.assigned, i)
		}
	}
}

func (m *member) join(cfg balance.Config) error {
	what := fmt.Sprintf("balance.Join (not ready: %t)", cfg.NotReady)
	return m.joiner().callWith(&m.callbacks, what, func(ctx context.Context) (err error) {
		m.group, err = balance.Join(ctx, m.node, cfg)
		return err
	})
}

// leave leaves the rest to the node if the call fails.
func (m *member) leave(a *actor) {
	if a.call("Group.Leave", m.group.Leave) == nil {
		m.checkEnd()
	}
}

// checkEnd is for a membership that has ended, and has waited for its callbacks.
func (m *member) checkEnd() {
	m.end(m.actor)
	m.assignedMu.Lock()
	defer m.assignedMu.Unlock()
	for i := range m.assigned {
		failf("missing callback: %s has left, but OnRevoke has not got index %d", m.label, i)
	}
}

// joinGroup often joins again at once, so that the leave and the join fall into one view.
func joinGroup(a *actor) {
	for again := true; again; again = a.ctx.Err() == nil && a.chance(70) {
		m, cfg := a.newMember()
		if m.join(cfg) != nil {
			return
		}
		a.concurrently(
			func(a *actor) { a.repeat(func() { m.use(a) }) },
			func(a *actor) {
				a.stay()
				m.leave(a)
			},
		)
	}
}

func runTasks(a *actor) {
	m, cfg := a.newMember()
	cfg.NotReady = false
	cfg.Restart = a.chance(60)
	m.mayBeReady.Store(true)
	if a.chance(50) {
		cfg.OnAssign, cfg.OnRevoke, cfg.OnChange = nil, nil, nil
	}

	ctx, cancel := context.WithTimeout(a.ctx, a.between(5*time.Millisecond, a.run.lease))
	defer cancel()
	tasksPanic := a.chance(10)
	var started atomic.Bool
	err := a.callUntil(ctx, &m.callbacks, "balance.Run", func(ctx context.Context) error {
		return balance.Run(ctx, a.node, cfg, func(ctx context.Context, task *balance.Task) error {
			started.Store(true)
			defer m.enterWork(a, fmt.Sprint("the function for ", task))()
			token, _ := task.Token() // 0 unless the group is strict and the task holds
			defer a.hold(m.resourceName("task", task.Index()), token, whileHeld(ctx))()
			if tasksPanic && a.chance(50) {
				panic(errPanic)
			}

			if a.chance(20) {
				a.fork(fabric.Held(ctx)).call("Task.Put", func(ctx context.Context) error { return task.Put(ctx, "key", a.newData()) })
			}
			if a.chance(10) {
				a.fork(fabric.Held(ctx)).call("Task.Get", func(ctx context.Context) error { return errorOf(task.Get(ctx, "key")) })
			}
			if a.chance(80) {
				<-ctx.Done()
			}
			return a.behave(ctx)
		})
	})

	if cfg.Restart && (err == nil || errors.Is(err, errCallback)) {
		failf("misleading error: a call has ended balance.Run of %s with %v, despite Restart", m.label, err)
	}

	// Run waits for the callbacks unless it panics, or could not join.
	if started.Load() && err != errPanic {
		m.checkEnd()
	}
}

func (m *member) use(a *actor) {
	g := m.group
	index := a.below(max(g.Share().Total, g.Partitions().Count(), 1))
	defer g.Pin().Valid()
	g.Token(index)
	g.Members()

	a.callOneOf(map[string]func(context.Context) error{
		"Group.SetReady true": func(ctx context.Context) error {
			m.mayBeReady.Store(true)
			return g.SetReady(ctx, true)
		},
		"Group.SetReady false": func(ctx context.Context) error { return g.SetReady(ctx, false) },
		"Group.SetWorkers":     func(ctx context.Context) error { return g.SetWorkers(ctx, 1+a.below(3)) },
		"Group.Drain":          func(ctx context.Context) error { return g.Drain(ctx, nil) },
		"Group.Put":            func(ctx context.Context) error { return g.Put(ctx, index, "key", a.newData()) },
		"Group.Get":            func(ctx context.Context) error { return errorOf(g.Get(ctx, "key")) },
		"Group.Shares":         func(ctx context.Context) error { return readSome(a, g.Shares(ctx)) },
		"Group.Changes":        func(ctx context.Context) error { return readSome(a, g.Changes(ctx)) },
		"Group.Request":        func(ctx context.Context) error { return a.requestKey(ctx, g) },
		"Group.RequestMsg":     func(ctx context.Context) error { return a.requestKeyWithHeader(ctx, g) },
	})
}

func (a *actor) requestKey(ctx context.Context, g *balance.Group) error {
	data := a.newData()
	reply, err := g.Request(ctx, string(data), data)
	return a.checkReply(data, reply, err)
}

func (a *actor) requestKeyWithHeader(ctx context.Context, g *balance.Group) error {
	data := a.newData()
	reply, err := g.RequestMsg(ctx, string(data), &fabric.Message{Header: nats.Header{"k": {"v"}}, Data: data})
	return a.checkReply(data, reply, err)
}

func observeGroup(a *actor) {
	cb := &callbacks{owner: "the observer"}
	cfg := balance.Config{Group: groupName, OnChange: func(balance.Share) { cb.enter(a, "OnChange")() }}
	var g *balance.Group
	err := a.call("balance.Observe", func(ctx context.Context) (err error) {
		g, err = balance.Observe(ctx, a.node, cfg)
		return err
	})
	if err != nil {
		return
	}

	a.repeat(func() { a.call("Group.Request", func(ctx context.Context) error { return a.requestKey(ctx, g) }) })
	if a.call("Group.Leave", g.Leave) == nil {
		cb.end(a)
	}
}

func evictMember(a *actor) {
	pid := pick(a.dice, pids...)
	a.call(fmt.Sprint("balance.Evict ", pid), func(ctx context.Context) error { return balance.Evict(ctx, a.node, groupName, pid, nil) })
	a.pause()
	a.call(fmt.Sprint("balance.Restore ", pid), func(ctx context.Context) error { return balance.Restore(ctx, a.node, groupName, pid) })
}

func deleteGroup(a *actor) {
	a.call("balance.Delete", func(ctx context.Context) error { return balance.Delete(ctx, a.node, groupName) })
}
