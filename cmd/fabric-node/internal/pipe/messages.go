package pipe

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/natsfabric/natsfabric/cmd/fabric-node/internal/cli"
	"github.com/natsfabric/natsfabric/cmd/fabric-node/internal/events"
	"github.com/natsfabric/natsfabric/cmd/fabric-node/internal/exit"
	"github.com/natsfabric/natsfabric/fabric"
)

// unlimited is how long the program may take to answer a request if the sender does not say how long it
// waits.
const unlimited = time.Minute

// maxRequest bounds "timeout_ms", which would otherwise overflow.
const maxRequest = 365 * 24 * time.Hour

// errUnanswered answers a request to a service if the program has not answered it.
var errUnanswered = errors.New("the program has not answered")

// laneTalk is the lane in which messages are sent, in the order of the program's lines.
const laneTalk = "talk"

// laneState begins the names of the lanes in which values are read and written, in the order of the
// program's lines. The name of the election or group follows.
const laneState = "state of "

func notLeading(t *part) error {
	return &exit.Error{Code: exit.Lost, Err: fmt.Errorf("this program does not lead %s", t.name)}
}

// receive passes messages on to the program until p.taking ends.
func (p *piper) receive() {
	if p.atOnce > 0 {
		_ = p.node.Handle(p.taking, p.atOnce, p.handler(""))
		return
	}
	for m, err := range p.node.Messages(p.taking) {
		if err != nil {
			return
		}
		p.deliver(m, "")
		if err := p.outlet.Await(p.taking, cli.MaxBuffered); err != nil && p.taking.Err() == nil {
			p.m.End(err)
			return
		}
	}
}

// handler returns a function for Handle or Serve that passes a message on to the program, and returns when the program
// has answered or when no answer is needed.
func (p *piper) handler(service string) func(context.Context, *fabric.Message) ([]byte, error) {
	return func(ctx context.Context, m *fabric.Message) ([]byte, error) {
		d := p.deliver(m, service)
		if d.answer == "" {
			return nil, p.outlet.Await(ctx, cli.MaxBuffered)
		}
		defer context.AfterFunc(ctx, func() { time.AfterFunc(p.app.Opts.Timeout, func() { p.forget(d) }) })()
		<-d.settled
		p.mu.Lock()
		gone := p.book.gone
		p.mu.Unlock()
		if gone && d.answer == opDone {
			<-ctx.Done() // then a durable message that the program had is given back, and has not failed
		}
		return nil, errUnanswered // this has no effect if the program has answered
	}
}

// deliver passes a message, or a request to a service, on to the program. The result is settled when the
// program has answered, or when no answer is needed any more.
func (p *piper) deliver(m *fabric.Message, service string) *debt {
	d := &debt{message: m, settled: make(chan struct{})}
	switch {
	case m.IsRequest():
		d.answer = opReply
	case m.Attempt() > 0:
		d.answer = opDone
	}
	ev := events.NewMessage(m, false)
	ev.Service = service
	if d.answer == "" {
		p.emit(ev)
		if err := m.Done(p.orders, nil); err != nil {
			p.app.Log.Warn("the sender is not told that its message has arrived", "from", m.From, "err", err)
		}
		return d
	}
	p.record(func(l *ledger) { ev.Re = l.ask(d) })
	if ev.Re == 0 {
		return d // the program is gone
	}
	p.emit(ev)
	if d.answer == opReply {
		limit := unlimited
		if until, ok := m.Deadline(); ok {
			limit = time.Until(until)
			if p.atOnce > 0 { // the program still works on it, and must not get the next one yet
				limit += unlimited
			}
		}
		time.AfterFunc(limit, func() { p.forget(d) })
	}
	return d
}

// forget stops waiting for the answer to d.
func (p *piper) forget(d *debt) { p.record(func(l *ledger) { l.settle(d.re) }) }

// owed returns the event that a line answers.
func (p *piper) owed(o *order) (*debt, error) {
	p.mu.Lock()
	defer p.mu.Unlock()
	d, err := p.book.find(o.Op, o.Re)
	if err != nil {
		return nil, &exit.Error{Code: exit.NotFound, Err: err}
	}
	return d, nil
}

// stopped handles the program's answer to a stop: the program has stopped the work.
func (p *piper) stopped(o *order) {
	_, err := p.owed(o)
	if err == nil {
		p.record(func(l *ledger) { l.settle(o.Re) })
	}
	p.conclude(o, Result{}, err)
}

// reply passes on the program's answer to a request, or its verdict on a durable message.
func (p *piper) reply(o *order) {
	p.later("", o, p.app.Opts.Timeout, func(ctx context.Context) (Result, error) {
		d, err := p.owed(o)
		if err != nil {
			return Result{}, err
		}
		var failure error
		if o.Error != "" {
			failure = errors.New(o.Error)
		}
		switch {
		case o.Op == opDone:
			err = d.message.Done(ctx, failure)
		case failure != nil:
			err = d.message.ReplyError(ctx, failure)
		default:
			err = d.message.Reply(ctx, o.data)
		}
		if err == nil || errors.Is(err, fabric.ErrReplied) {
			p.record(func(l *ledger) { l.settle(o.Re) })
		}
		return Result{}, err
	})
}

// send sends a message to one member, to all members or to a topic. If the line has an id and the message
// goes to one member, that member acknowledges it, so that the program learns what became of it.
func (p *piper) send(o *order) {
	m := &fabric.Message{To: o.To, Topic: o.Topic, Data: o.data}
	switch {
	case o.Op == "broadcast":
		m.To = fabric.Everyone
	case o.To == fabric.Everyone:
		p.conclude(o, Result{}, exit.Usagef("%q is no PID: use broadcast", o.To))
		return
	case o.To != "" && o.ID != "":
		m.Mode = fabric.Acked
	}
	if o.Mode != "" {
		var wanted cli.Mode
		if err := wanted.Set(o.Mode); err != nil {
			p.conclude(o, Result{}, exit.Usagef("\"mode\": %q: %w", o.Mode, err))
			return
		}
		m.Mode = wanted.Mode
	}
	p.later(laneTalk, o, p.app.Opts.Timeout, func(ctx context.Context) (Result, error) {
		return Result{}, p.node.SendMsg(ctx, m)
	})
}

// request sends a request to a member or to a service. It is sent after the messages of earlier lines.
// Later lines do not wait for the answer.
func (p *piper) request(o *order) {
	limit := p.app.Opts.Timeout
	if o.TimeoutMS > 0 {
		limit = min(time.Duration(o.TimeoutMS), maxRequest/time.Millisecond) * time.Millisecond
	}
	ask := func(ctx context.Context) (Result, error) {
		var answer *fabric.Message
		var err error
		if o.Service != "" {
			answer, err = p.node.Anycast(ctx, o.Service, o.data)
		} else {
			answer, err = p.node.Request(ctx, o.To, o.data)
		}
		if err != nil {
			return Result{}, err
		}
		return Result{From: answer.From, Payload: events.NewPayload(answer.Data)}, nil
	}
	// Both begin now, because the program's input may end with this line, and the lanes close then.
	turn := make(chan struct{})
	p.enter(o)
	if !p.lanes.run(laneTalk, func() { close(turn) }) || !p.lanes.run("", func() { <-turn; p.workOn(o, limit, ask) }) {
		p.free(o)
		p.conclude(o, Result{}, errLeaving)
	}
}

// valid tells the program for how long nobody else can hold what the program holds.
func (p *piper) valid(o *order) {
	p.mu.Lock()
	left, _ := p.book.left(o.role())
	p.mu.Unlock()
	p.conclude(o, Result{ValidMS: new(left.Milliseconds())}, nil)
}

// put stores a value for the next leader of an election, or for the next holder of an index.
func (p *piper) put(o *order) {
	p.later(laneState+o.role().lane(), o, p.app.Opts.Timeout, func(ctx context.Context) (Result, error) {
		t, err := p.find(o.role())
		if err != nil {
			return Result{}, err
		}
		if t.kind == roleGroup {
			return Result{}, t.group.Put(ctx, o.Index, o.Key, o.data)
		}
		term := t.term.Load()
		if term == nil {
			return Result{}, notLeading(t)
		}
		return Result{}, term.Put(ctx, o.Key, o.data)
	})
}

// get returns a stored value. Without a value, the result has no data.
func (p *piper) get(o *order) {
	p.later(laneState+o.role().lane(), o, p.app.Opts.Timeout, func(ctx context.Context) (Result, error) {
		t, err := p.find(o.role())
		if err != nil {
			return Result{}, err
		}
		var value []byte
		if t.kind == roleGroup {
			value, err = t.group.Get(ctx, o.Key)
		} else if term := t.term.Load(); term != nil {
			value, err = term.Get(ctx, o.Key)
		} else {
			err = notLeading(t)
		}
		if err != nil || value == nil {
			return Result{}, err
		}
		return Result{Payload: events.NewPayload(value)}, nil
	})
}

// members returns the list of the members.
func (p *piper) members(o *order) {
	view := p.node.View()
	r := Result{Members: []events.MemberObject{}}
	for _, m := range view.Members {
		r.Members = append(r.Members, events.NewMemberObject(m))
	}
	p.conclude(o, r, nil)
}

// watch reports members that come and go.
func (p *piper) watch(o *order) {
	p.later("", o, p.app.Opts.Timeout, func(ctx context.Context) (Result, error) {
		return Result{}, p.act(ctx, role{kind: roleWatch}, func(ctx context.Context, t *part) error {
			close(t.begun)
			for c, err := range p.node.Changes(ctx) {
				if err != nil {
					return nil // the node has ended, and watchNode reports that
				}
				if c.Kind != fabric.Synced {
					p.emit(events.NewChange(c, time.Now()))
				}
			}
			return nil
		})
	})
}
