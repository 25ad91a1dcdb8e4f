package pipe

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"sync/atomic"
	"time"

	"github.com/natsfabric/natsfabric/balance"
	"github.com/natsfabric/natsfabric/cmd/fabric-node/internal/events"
	"github.com/natsfabric/natsfabric/cmd/fabric-node/internal/exit"
	"github.com/natsfabric/natsfabric/cmd/fabric-node/internal/process"
	"github.com/natsfabric/natsfabric/cmd/fabric-node/internal/workerpool"
	"github.com/natsfabric/natsfabric/election"
	"github.com/natsfabric/natsfabric/internal/inside"
	"github.com/natsfabric/natsfabric/internal/lease"
)

// serveWorkers is how many requests to one service the program may work on at a time.
const serveWorkers = 64

// An activeRole is one role in which the member takes part for the program, until the program or the member ends it.
type activeRole struct {
	role
	cancel  context.CancelFunc
	started chan struct{} // closed when the part has begun
	done    chan struct{} // closed when the part has ended
	err     error         // why the part has ended; read it only after done

	resigned bool // the program has left, and had stopped its work before; guarded by piper.mu

	term     atomic.Pointer[election.Term] // set while the program leads
	group    *balance.Group                // read it only after begun
	isStrict bool
	stream   string
}

// startRole runs f to take part in r. f must close begun when it has begun. act returns then, or when f could not
// begin.
func (b *bridge) startRole(ctx context.Context, r role, f func(context.Context, *activeRole) error) error {
	active := &activeRole{role: r, started: make(chan struct{}), done: make(chan struct{})}
	work, cancel := context.WithCancel(b.roleCtx)
	active.cancel = cancel
	b.mu.Lock()
	err := b.roleCtx.Err()
	switch {
	case err != nil:
		err = errLeaving
	case b.roles[r] != nil:
		err = exit.Usagef("this program takes part in the %s %s already", r.kind, r.name)
	default:
		b.roles[r] = active
		b.roleGoroutines.Go(func() { b.runRole(work, active, f) })
	}
	b.mu.Unlock()
	if err != nil {
		cancel()
		return err
	}
	select {
	case <-active.started:
		return nil
	case <-active.done:
		return cmp.Or(active.err, errLeaving)
	case <-ctx.Done():
		cancel()
		<-active.done
		return cmp.Or(active.err, context.Cause(ctx))
	}
}

func (b *bridge) runRole(ctx context.Context, active *activeRole, f func(context.Context, *activeRole) error) {
	defer active.cancel()
	active.err = f(ctx, active)
	b.mu.Lock()
	delete(b.roles, active.role)
	b.mu.Unlock()
	close(active.done)
	select {
	case <-active.started:
	default:
		return // act returns this error to the caller
	}
	if active.err == nil || ctx.Err() != nil {
		return
	}
	ev := FailedEvent{Type: "failed", Error: b.errorBody(active.err)}
	switch active.kind {
	case roleElection:
		ev.Name = active.name
	case roleGroup:
		ev.Group = active.name
	case roleStream:
		ev.Stream, ev.Group = active.stream, active.name
	case roleTopic:
		ev.Topic = active.name
	case roleService:
		ev.Service = active.name
	}
	b.emit(ev)
}

// role returns the role that a line is about.
func (cmd *command) role() role {
	switch {
	case cmd.Name != "":
		return role{roleElection, cmd.Name}
	case cmd.Stream != "":
		return role{roleStream, cmp.Or(cmd.Group, cmd.Stream)}
	case cmd.Group != "":
		return role{roleGroup, cmd.Group}
	case cmd.Topic != "":
		return role{roleTopic, cmd.Topic}
	}
	return role{roleService, cmd.Service}
}

// queueName returns the lane in which lines about r are worked on, one after the other.
func (r role) queueName() string { return r.kind + " " + r.name }

// findRole returns the part for r. It fails if the program does not take part in r.
func (b *bridge) findRole(r role) (*activeRole, error) {
	b.mu.Lock()
	defer b.mu.Unlock()
	if active := b.roles[r]; active != nil {
		return active, nil
	}
	return nil, &exit.Error{Code: exit.NotFound, Err: fmt.Errorf("this program does not take part in the %s %s", r.kind, r.name)}
}

// leaveRole ends a part. With this line the program has said that its work there has stopped.
func (b *bridge) leaveRole(cmd *command) {
	b.enqueue(cmd.role().queueName(), cmd, b.app.Opts.Timeout, func(ctx context.Context) (Result, error) {
		active, err := b.findRole(cmd.role())
		if err != nil {
			return Result{}, err
		}
		b.updateGrants(func(table *grantTable) {
			active.resigned = true
			table.releaseRole(active.role)
		})
		active.cancel()
		select {
		case <-active.done:
			return Result{}, nil
		case <-ctx.Done():
			return Result{}, context.Cause(ctx)
		}
	})
}

// recordGrants records that the program gets these indices. It returns false if the program must not be told of them.
// The caller must check that the member holds the indices after it has called hold, and before it calls give.
func (b *bridge) recordGrants(active *activeRole, indices []int, hold *lease.Hold) (tell bool) {
	b.updateGrants(func(table *grantTable) {
		if tell = !active.resigned && hold != nil; tell {
			table.addGrants(active.role, indices, hold)
		}
	})
	return tell
}

// currentHold returns the current lease. It covers whatever the caller finds to be held after this call.
func (b *bridge) currentHold() *lease.Hold {
	st, _ := inside.Host(b.node).Session.State()
	return st.Hold
}

// revokeGrants tells the program to stop its work for the indices. It waits until the program has, however long that
// takes.
func (b *bridge) revokeGrants(active *activeRole, indices []int) {
	pending := &pendingEvent{answerOp: opStopped, resolved: make(chan struct{})}
	for _, i := range indices {
		pending.grants = append(pending.grants, grant{active.role, i})
	}
	ev := StopEvent{Type: "stop"}
	b.updateGrants(func(table *grantTable) {
		ev.Re = table.addPending(pending)
		if left, has := table.timeLeft(active.role); has && left <= b.grace+process.KillTime {
			ev.WithinMS = new(max(left-process.KillTime, 0).Milliseconds())
		}
	})
	if ev.Re == 0 {
		return
	}
	if active.kind == roleElection {
		ev.Name = active.name
	} else {
		ev.Group, ev.Indices = active.name, indices
	}
	b.emit(ev)
	defer time.AfterFunc(process.FirstReminder, func() {
		b.app.Log.Warn("waiting for the program to answer a stop", active.kind, active.name, "re", ev.Re)
	}).Stop()
	<-pending.resolved
}

// campaign makes the program lead whenever it can, until the program resigns.
func (b *bridge) campaign(cmd *command) {
	b.enqueue(cmd.role().queueName(), cmd, b.app.Opts.Timeout, func(ctx context.Context) (Result, error) {
		e, err := election.New(b.node, election.Config{Name: cmd.Name, Priority: cmd.Priority, Grace: b.grace + process.KillTime, Logger: b.app.Log})
		if err != nil {
			return Result{}, err
		}
		return Result{}, b.startRole(ctx, cmd.role(), func(ctx context.Context, active *activeRole) error {
			close(active.started)
			b.roleGoroutines.Go(func() {
				for l, err := range e.Leaders(ctx) {
					if err == nil {
						b.emit(events.NewLeader(active.name, l))
					}
				}
			})
			return e.Lead(ctx, func(ctx context.Context, term *election.Term) error {
				b.holdTerm(ctx, active, term)
				return nil
			})
		})
	})
}

func (b *bridge) holdTerm(ctx context.Context, active *activeRole, term *election.Term) {
	hold := b.currentHold()
	if !term.Valid() || !b.recordGrants(active, []int{0}, hold) {
		return
	}
	active.term.Store(term)
	defer active.term.Store(nil)
	b.emit(LeadingEvent{Type: "leading", Name: active.name, Term: term.Number(), Token: term.Token()})
	<-ctx.Done()
	b.revokeGrants(active, []int{0})
}

// joinGroup makes the program take part in a balance group, or changes how many indices it wants.
func (b *bridge) joinGroup(cmd *command) {
	workers := balance.DefaultWorkers
	if cmd.Workers != nil {
		workers = *cmd.Workers
	}
	cfg := balance.Config{Group: cmd.Group, Workers: workers, Passive: workers == 0, Logger: b.app.Log}
	if err := workerpool.SetModeAndLayout(&cfg, cmd.Barrier, cmd.Layout); err != nil {
		b.finishCommand(cmd, Result{}, err)
		return
	}
	b.enqueue(cmd.role().queueName(), cmd, b.app.Opts.Timeout+3*b.app.Opts.TTL, func(ctx context.Context) (Result, error) {
		if active, err := b.findRole(cmd.role()); err == nil && workers == 0 {
			return Result{}, exit.Usagef("a program with indices of %s cannot become passive: leave the group, and join it again", active.name)
		} else if err == nil {
			return Result{}, active.group.SetWorkers(ctx, workers)
		}
		return Result{}, b.startRole(ctx, cmd.role(), func(work context.Context, active *activeRole) error {
			return b.runGroup(ctx, work, active, cfg)
		})
	})
}

// runGroup joins a group within ctx, and takes part in it until work ends.
func (b *bridge) runGroup(ctx, work context.Context, active *activeRole, cfg balance.Config) (err error) {
	active.isStrict = cfg.Mode != balance.Default
	var first *balance.Share // the share that comes before Join has returned
	cfg.OnChange = func(s balance.Share) {
		if first == nil {
			first = &s
			return
		}
		<-active.started
		b.emitShare(active, s)
	}
	if active.isStrict {
		cfg.Grace = b.grace + process.KillTime
		cfg.OnRevoke = func(_ context.Context, indices []int) { // the callback's context would end too soon
			<-active.started
			b.revokeGrants(active, indices)
		}
	}
	if active.group, err = balance.Join(ctx, b.node, cfg); err != nil {
		return err
	}
	b.emitShare(active, *first)
	close(active.started)
	select {
	case <-work.Done():
	case <-active.group.Context().Done():
		err = context.Cause(active.group.Context())
	}
	b.leaveGroup(active)
	return err
}

// leaveGroup leaves the group. It returns when the others know, or when the program holds nothing and they
// cannot be told.
func (b *bridge) leaveGroup(active *activeRole) {
	for {
		ctx, cancel := context.WithTimeout(context.WithoutCancel(b.commandCtx), b.app.Opts.Timeout)
		err := active.group.Leave(ctx)
		cancel()
		b.mu.Lock()
		_, holds := b.grants.timeLeft(active.role)
		b.mu.Unlock()
		if err != nil && !holds {
			b.app.Log.Warn("group not left: the others notice when the lease has run out", "group", active.name, "err", err)
		}
		if err == nil || !holds {
			return
		}
	}
}

// emitShare tells the program its share of the group.
func (b *bridge) emitShare(active *activeRole, s balance.Share) {
	ev := WorkEvent{
		Type: "work", Group: active.name, First: s.First, Workers: s.Workers, Total: s.Total, Epoch: s.Epoch,
		Indices: append([]int{}, slices.Collect(s.Indices())...),
	}
	if active.isStrict && s.First >= 0 {
		hold := b.currentHold()
		for _, i := range ev.Indices {
			token, err := active.group.Token(i)
			if err != nil {
				return // the member has lost the index: the next change says so
			}
			ev.Tokens = append(ev.Tokens, token)
		}
		if !b.recordGrants(active, ev.Indices, hold) {
			return
		}
	}
	b.emit(ev)
}

// joinTopic makes the program receive what others publish to a topic.
func (b *bridge) joinTopic(cmd *command) {
	b.enqueue(cmd.role().queueName(), cmd, b.app.Opts.Timeout, func(ctx context.Context) (Result, error) {
		return Result{}, b.startRole(ctx, cmd.role(), func(work context.Context, active *activeRole) error {
			topic, err := b.node.JoinTopic(ctx, active.name)
			if err != nil {
				return err
			}
			close(active.started)
			<-work.Done()
			topic.Leave()
			return nil
		})
	})
}

// serveService makes the program answer requests to a service. Other members may serve it as well.
func (b *bridge) serveService(cmd *command) {
	b.enqueue(cmd.role().queueName(), cmd, b.app.Opts.Timeout, func(ctx context.Context) (Result, error) {
		return Result{}, b.startRole(ctx, cmd.role(), func(ctx context.Context, active *activeRole) error {
			close(active.started)
			return b.node.Serve(ctx, active.name, cmp.Or(b.maxUnanswered, serveWorkers), b.messageHandler(active.name))
		})
	})
}
