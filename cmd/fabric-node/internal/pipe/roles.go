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

// A part is one role in which the member takes part for the program, until the program or the member ends it.
type part struct {
	role
	cancel context.CancelFunc
	begun  chan struct{} // closed when the part has begun
	done   chan struct{} // closed when the part has ended
	err    error         // why the part has ended; read it only after done

	resigned bool // the program has left, and had stopped its work before; guarded by piper.mu

	term   atomic.Pointer[election.Term] // set while the program leads
	group  *balance.Group                // read it only after begun
	strict bool
	stream string
}

// act runs f to take part in r. f must close begun when it has begun. act returns then, or when f could not
// begin.
func (p *piper) act(ctx context.Context, r role, f func(context.Context, *part) error) error {
	t := &part{role: r, begun: make(chan struct{}), done: make(chan struct{})}
	work, cancel := context.WithCancel(p.parts)
	t.cancel = cancel
	p.mu.Lock()
	err := p.parts.Err()
	switch {
	case err != nil:
		err = errLeaving
	case p.active[r] != nil:
		err = exit.Usagef("this program takes part in the %s %s already", r.kind, r.name)
	default:
		p.active[r] = t
		p.acting.Go(func() { p.perform(work, t, f) })
	}
	p.mu.Unlock()
	if err != nil {
		cancel()
		return err
	}
	select {
	case <-t.begun:
		return nil
	case <-t.done:
		return cmp.Or(t.err, errLeaving)
	case <-ctx.Done():
		cancel()
		<-t.done
		return cmp.Or(t.err, context.Cause(ctx))
	}
}

func (p *piper) perform(ctx context.Context, t *part, f func(context.Context, *part) error) {
	defer t.cancel()
	t.err = f(ctx, t)
	p.mu.Lock()
	delete(p.active, t.role)
	p.mu.Unlock()
	close(t.done)
	select {
	case <-t.begun:
	default:
		return // act returns this error to the caller
	}
	if t.err == nil || ctx.Err() != nil {
		return
	}
	ev := FailedEvent{Type: "failed", Error: p.explain(t.err)}
	switch t.kind {
	case roleElection:
		ev.Name = t.name
	case roleGroup:
		ev.Group = t.name
	case roleStream:
		ev.Stream, ev.Group = t.stream, t.name
	case roleTopic:
		ev.Topic = t.name
	case roleService:
		ev.Service = t.name
	}
	p.emit(ev)
}

// role returns the role that a line is about.
func (o *order) role() role {
	switch {
	case o.Name != "":
		return role{roleElection, o.Name}
	case o.Stream != "":
		return role{roleStream, cmp.Or(o.Group, o.Stream)}
	case o.Group != "":
		return role{roleGroup, o.Group}
	case o.Topic != "":
		return role{roleTopic, o.Topic}
	}
	return role{roleService, o.Service}
}

// lane returns the lane in which lines about r are worked on, one after the other.
func (r role) lane() string { return r.kind + " " + r.name }

// find returns the part for r. It fails if the program does not take part in r.
func (p *piper) find(r role) (*part, error) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if t := p.active[r]; t != nil {
		return t, nil
	}
	return nil, &exit.Error{Code: exit.NotFound, Err: fmt.Errorf("this program does not take part in the %s %s", r.kind, r.name)}
}

// leave ends a part. With this line the program has said that its work there has stopped.
func (p *piper) leave(o *order) {
	p.later(o.role().lane(), o, p.app.Opts.Timeout, func(ctx context.Context) (Result, error) {
		t, err := p.find(o.role())
		if err != nil {
			return Result{}, err
		}
		p.record(func(l *ledger) {
			t.resigned = true
			l.giveBack(t.role)
		})
		t.cancel()
		select {
		case <-t.done:
			return Result{}, nil
		case <-ctx.Done():
			return Result{}, context.Cause(ctx)
		}
	})
}

// give records that the program gets these indices. It returns false if the program must not be told of them.
// The caller must check that the member holds the indices after it has called hold, and before it calls give.
func (p *piper) give(t *part, indices []int, hold *lease.Hold) (tell bool) {
	p.record(func(l *ledger) {
		if tell = !t.resigned && hold != nil; tell {
			l.give(t.role, indices, hold)
		}
	})
	return tell
}

// hold returns the current lease. It covers whatever the caller finds to be held after this call.
func (p *piper) hold() *lease.Hold {
	st, _ := inside.Host(p.node).Session.State()
	return st.Hold
}

// stop tells the program to stop its work for the indices. It waits until the program has, however long that
// takes.
func (p *piper) stop(t *part, indices []int) {
	d := &debt{answer: opStopped, settled: make(chan struct{})}
	for _, i := range indices {
		d.grants = append(d.grants, grant{t.role, i})
	}
	ev := StopEvent{Type: "stop"}
	p.record(func(l *ledger) {
		ev.Re = l.ask(d)
		if left, has := l.left(t.role); has && left <= p.grace+process.KillTime {
			ev.WithinMS = new(max(left-process.KillTime, 0).Milliseconds())
		}
	})
	if ev.Re == 0 {
		return
	}
	if t.kind == roleElection {
		ev.Name = t.name
	} else {
		ev.Group, ev.Indices = t.name, indices
	}
	p.emit(ev)
	defer time.AfterFunc(process.FirstReminder, func() {
		p.app.Log.Warn("waiting for the program to answer a stop", t.kind, t.name, "re", ev.Re)
	}).Stop()
	<-d.settled
}

// campaign makes the program lead whenever it can, until the program resigns.
func (p *piper) campaign(o *order) {
	p.later(o.role().lane(), o, p.app.Opts.Timeout, func(ctx context.Context) (Result, error) {
		e, err := election.New(p.node, election.Config{Name: o.Name, Priority: o.Priority, Grace: p.grace + process.KillTime, Logger: p.app.Log})
		if err != nil {
			return Result{}, err
		}
		return Result{}, p.act(ctx, o.role(), func(ctx context.Context, t *part) error {
			close(t.begun)
			p.acting.Go(func() {
				for l, err := range e.Leaders(ctx) {
					if err == nil {
						p.emit(events.NewLeader(t.name, l))
					}
				}
			})
			return e.Lead(ctx, func(ctx context.Context, term *election.Term) error {
				p.lead(ctx, t, term)
				return nil
			})
		})
	})
}

func (p *piper) lead(ctx context.Context, t *part, term *election.Term) {
	hold := p.hold()
	if !term.Valid() || !p.give(t, []int{0}, hold) {
		return
	}
	t.term.Store(term)
	defer t.term.Store(nil)
	p.emit(LeadingEvent{Type: "leading", Name: t.name, Term: term.Number(), Token: term.Token()})
	<-ctx.Done()
	p.stop(t, []int{0})
}

// joinGroup makes the program take part in a balance group, or changes how many indices it wants.
func (p *piper) joinGroup(o *order) {
	workers := balance.DefaultWorkers
	if o.Workers != nil {
		workers = *o.Workers
	}
	cfg := balance.Config{Group: o.Group, Workers: workers, Passive: workers == 0, Logger: p.app.Log}
	if err := workerpool.Arrange(&cfg, o.Barrier, o.Layout); err != nil {
		p.conclude(o, Result{}, err)
		return
	}
	p.later(o.role().lane(), o, p.app.Opts.Timeout+3*p.app.Opts.TTL, func(ctx context.Context) (Result, error) {
		if t, err := p.find(o.role()); err == nil && workers == 0 {
			return Result{}, exit.Usagef("a program with indices of %s cannot become passive: leave the group, and join it again", t.name)
		} else if err == nil {
			return Result{}, t.group.SetWorkers(ctx, workers)
		}
		return Result{}, p.act(ctx, o.role(), func(work context.Context, t *part) error {
			return p.balance(ctx, work, t, cfg)
		})
	})
}

// balance joins a group within ctx, and takes part in it until work ends.
func (p *piper) balance(ctx, work context.Context, t *part, cfg balance.Config) (err error) {
	t.strict = cfg.Mode != balance.Default
	var first *balance.Share // the share that comes before Join has returned
	cfg.OnChange = func(s balance.Share) {
		if first == nil {
			first = &s
			return
		}
		<-t.begun
		p.work(t, s)
	}
	if t.strict {
		cfg.Grace = p.grace + process.KillTime
		cfg.OnRevoke = func(_ context.Context, indices []int) { // the callback's context would end too soon
			<-t.begun
			p.stop(t, indices)
		}
	}
	if t.group, err = balance.Join(ctx, p.node, cfg); err != nil {
		return err
	}
	p.work(t, *first)
	close(t.begun)
	select {
	case <-work.Done():
	case <-t.group.Context().Done():
		err = context.Cause(t.group.Context())
	}
	p.quitGroup(t)
	return err
}

// quitGroup leaves the group. It returns when the others know, or when the program holds nothing and they
// cannot be told.
func (p *piper) quitGroup(t *part) {
	for {
		ctx, cancel := context.WithTimeout(context.WithoutCancel(p.orders), p.app.Opts.Timeout)
		err := t.group.Leave(ctx)
		cancel()
		p.mu.Lock()
		_, holds := p.book.left(t.role)
		p.mu.Unlock()
		if err != nil && !holds {
			p.app.Log.Warn("group not left: the others notice when the lease has run out", "group", t.name, "err", err)
		}
		if err == nil || !holds {
			return
		}
	}
}

// work tells the program its share of the group.
func (p *piper) work(t *part, s balance.Share) {
	ev := WorkEvent{
		Type: "work", Group: t.name, First: s.First, Workers: s.Workers, Total: s.Total, Epoch: s.Epoch,
		Indices: append([]int{}, slices.Collect(s.Indices())...),
	}
	if t.strict && s.First >= 0 {
		hold := p.hold()
		for _, i := range ev.Indices {
			token, err := t.group.Token(i)
			if err != nil {
				return // the member has lost the index: the next change says so
			}
			ev.Tokens = append(ev.Tokens, token)
		}
		if !p.give(t, ev.Indices, hold) {
			return
		}
	}
	p.emit(ev)
}

// joinTopic makes the program receive what others publish to a topic.
func (p *piper) joinTopic(o *order) {
	p.later(o.role().lane(), o, p.app.Opts.Timeout, func(ctx context.Context) (Result, error) {
		return Result{}, p.act(ctx, o.role(), func(work context.Context, t *part) error {
			topic, err := p.node.JoinTopic(ctx, t.name)
			if err != nil {
				return err
			}
			close(t.begun)
			<-work.Done()
			topic.Leave()
			return nil
		})
	})
}

// serve makes the program answer requests to a service. Other members may serve it as well.
func (p *piper) serve(o *order) {
	p.later(o.role().lane(), o, p.app.Opts.Timeout, func(ctx context.Context) (Result, error) {
		return Result{}, p.act(ctx, o.role(), func(ctx context.Context, t *part) error {
			close(t.begun)
			return p.node.Serve(ctx, t.name, cmp.Or(p.atOnce, serveWorkers), p.handler(t.name))
		})
	})
}
