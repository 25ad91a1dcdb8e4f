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

// defaultAnswerTimeout is how long the program may take to answer a request if the sender does not say how long it
// waits.
const defaultAnswerTimeout = time.Minute

// maxRequestTimeout bounds "timeout_ms", which would otherwise overflow.
const maxRequestTimeout = 365 * 24 * time.Hour

// errNoAnswer answers a request to a service if the program has not answered it.
var errNoAnswer = errors.New("the program has not answered")

// sendQueue is the lane in which messages are sent, in the order of the program's lines.
const sendQueue = "talk"

// stateQueuePrefix begins the names of the lanes in which values are read and written, in the order of the
// program's lines. The name of the election or group follows.
const stateQueuePrefix = "state of "

func notLeaderError(active *activeRole) error {
	return &exit.Error{Code: exit.Lost, Err: fmt.Errorf("this program does not lead %s", active.name)}
}

// receiveMessages passes messages on to the program until p.taking ends.
func (b *bridge) receiveMessages() {
	if b.maxUnanswered > 0 {
		_ = b.node.Handle(b.receiveCtx, b.maxUnanswered, b.messageHandler(""))
		return
	}
	for m, err := range b.node.Messages(b.receiveCtx) {
		if err != nil {
			return
		}
		b.deliverMessage(m, "")
		if err := b.output.Await(b.receiveCtx, cli.MaxBuffered); err != nil && b.receiveCtx.Err() == nil {
			b.member.End(err)
			return
		}
	}
}

// messageHandler returns a function for Handle or Serve that passes a message on to the program, and returns when the program
// has answered or when no answer is needed.
func (b *bridge) messageHandler(service string) func(context.Context, *fabric.Message) ([]byte, error) {
	return func(ctx context.Context, m *fabric.Message) ([]byte, error) {
		pending := b.deliverMessage(m, service)
		if pending.answerOp == "" {
			return nil, b.output.Await(ctx, cli.MaxBuffered)
		}
		defer context.AfterFunc(ctx, func() { time.AfterFunc(b.app.Opts.Timeout, func() { b.dropPending(pending) }) })()
		<-pending.resolved
		b.mu.Lock()
		gone := b.grants.programGone
		b.mu.Unlock()
		if gone && pending.answerOp == opDone {
			<-ctx.Done() // then a durable message that the program had is given back, and has not failed
		}
		return nil, errNoAnswer // this has no effect if the program has answered
	}
}

// deliverMessage passes a message, or a request to a service, on to the program. The result is settled when the
// program has answered, or when no answer is needed any more.
func (b *bridge) deliverMessage(m *fabric.Message, service string) *pendingEvent {
	pending := &pendingEvent{message: m, resolved: make(chan struct{})}
	switch {
	case m.IsRequest():
		pending.answerOp = opReply
	case m.Attempt() > 0:
		pending.answerOp = opDone
	}
	ev := events.NewMessage(m, false)
	ev.Service = service
	if pending.answerOp == "" {
		b.emit(ev)
		if err := m.Done(b.commandCtx, nil); err != nil {
			b.app.Log.Warn("the sender is not told that its message has arrived", "from", m.From, "err", err)
		}
		return pending
	}
	b.updateGrants(func(table *grantTable) { ev.Re = table.addPending(pending) })
	if ev.Re == 0 {
		return pending // the program is gone
	}
	b.emit(ev)
	if pending.answerOp == opReply {
		limit := defaultAnswerTimeout
		if until, ok := m.Deadline(); ok {
			limit = time.Until(until)
			if b.maxUnanswered > 0 { // the program still works on it, and must not get the next one yet
				limit += defaultAnswerTimeout
			}
		}
		time.AfterFunc(limit, func() { b.dropPending(pending) })
	}
	return pending
}

// dropPending stops waiting for the answer to d.
func (b *bridge) dropPending(pending *pendingEvent) {
	b.updateGrants(func(table *grantTable) { table.resolve(pending.re) })
}

// findPending returns the event that a line answers.
func (b *bridge) findPending(cmd *command) (*pendingEvent, error) {
	b.mu.Lock()
	defer b.mu.Unlock()
	pending, err := b.grants.findPending(cmd.Op, cmd.Re)
	if err != nil {
		return nil, &exit.Error{Code: exit.NotFound, Err: err}
	}
	return pending, nil
}

// handleStopped handles the program's answer to a stop: the program has stopped the work.
func (b *bridge) handleStopped(cmd *command) {
	_, err := b.findPending(cmd)
	if err == nil {
		b.updateGrants(func(table *grantTable) { table.resolve(cmd.Re) })
	}
	b.finishCommand(cmd, Result{}, err)
}

// handleReply passes on the program's answer to a request, or its verdict on a durable message.
func (b *bridge) handleReply(cmd *command) {
	b.enqueue("", cmd, b.app.Opts.Timeout, func(ctx context.Context) (Result, error) {
		pending, err := b.findPending(cmd)
		if err != nil {
			return Result{}, err
		}
		var failure error
		if cmd.Error != "" {
			failure = errors.New(cmd.Error)
		}
		switch {
		case cmd.Op == opDone:
			err = pending.message.Done(ctx, failure)
		case failure != nil:
			err = pending.message.ReplyError(ctx, failure)
		default:
			err = pending.message.Reply(ctx, cmd.data)
		}
		if err == nil || errors.Is(err, fabric.ErrReplied) {
			b.updateGrants(func(table *grantTable) { table.resolve(cmd.Re) })
		}
		return Result{}, err
	})
}

// sendMessage sends a message to one member, to all members or to a topic. If the line has an id and the message
// goes to one member, that member acknowledges it, so that the program learns what became of it.
func (b *bridge) sendMessage(cmd *command) {
	m := &fabric.Message{To: cmd.To, Topic: cmd.Topic, Data: cmd.data}
	switch {
	case cmd.Op == "broadcast":
		m.To = fabric.Everyone
	case cmd.To == fabric.Everyone:
		b.finishCommand(cmd, Result{}, exit.Usagef("%q is no PID: use broadcast", cmd.To))
		return
	case cmd.To != "" && cmd.ID != "":
		m.Mode = fabric.Acked
	}
	if cmd.Mode != "" {
		var wanted cli.Mode
		if err := wanted.Set(cmd.Mode); err != nil {
			b.finishCommand(cmd, Result{}, exit.Usagef("\"mode\": %q: %w", cmd.Mode, err))
			return
		}
		m.Mode = wanted.Mode
	}
	b.enqueue(sendQueue, cmd, b.app.Opts.Timeout, func(ctx context.Context) (Result, error) {
		return Result{}, b.node.SendMsg(ctx, m)
	})
}

// sendRequest sends a request to a member or to a service. It is sent after the messages of earlier lines.
// Later lines do not wait for the answer.
func (b *bridge) sendRequest(cmd *command) {
	limit := b.app.Opts.Timeout
	if cmd.TimeoutMS > 0 {
		limit = min(time.Duration(cmd.TimeoutMS), maxRequestTimeout/time.Millisecond) * time.Millisecond
	}
	ask := func(ctx context.Context) (Result, error) {
		var answer *fabric.Message
		var err error
		if cmd.Service != "" {
			answer, err = b.node.Anycast(ctx, cmd.Service, cmd.data)
		} else {
			answer, err = b.node.Request(ctx, cmd.To, cmd.data)
		}
		if err != nil {
			return Result{}, err
		}
		return Result{From: answer.From, Payload: events.NewPayload(answer.Data)}, nil
	}
	// Both begin now, because the program's input may end with this line, and the lanes close then.
	turn := make(chan struct{})
	b.acquirePermits(cmd)
	if !b.queues.run(sendQueue, func() { close(turn) }) || !b.queues.run("", func() { <-turn; b.execute(cmd, limit, ask) }) {
		b.releasePermits(cmd)
		b.finishCommand(cmd, Result{}, errLeaving)
	}
}

// reportValidity tells the program for how long nobody else can hold what the program holds.
func (b *bridge) reportValidity(cmd *command) {
	b.mu.Lock()
	left, _ := b.grants.timeLeft(cmd.role())
	b.mu.Unlock()
	b.finishCommand(cmd, Result{ValidMS: new(left.Milliseconds())}, nil)
}

// putValue stores a value for the next leader of an election, or for the next holder of an index.
func (b *bridge) putValue(cmd *command) {
	b.enqueue(stateQueuePrefix+cmd.role().queueName(), cmd, b.app.Opts.Timeout, func(ctx context.Context) (Result, error) {
		active, err := b.findRole(cmd.role())
		if err != nil {
			return Result{}, err
		}
		if active.kind == roleGroup {
			return Result{}, active.group.Put(ctx, cmd.Index, cmd.Key, cmd.data)
		}
		term := active.term.Load()
		if term == nil {
			return Result{}, notLeaderError(active)
		}
		return Result{}, term.Put(ctx, cmd.Key, cmd.data)
	})
}

// getValue returns a stored value. Without a value, the result has no data.
func (b *bridge) getValue(cmd *command) {
	b.enqueue(stateQueuePrefix+cmd.role().queueName(), cmd, b.app.Opts.Timeout, func(ctx context.Context) (Result, error) {
		active, err := b.findRole(cmd.role())
		if err != nil {
			return Result{}, err
		}
		var value []byte
		if active.kind == roleGroup {
			value, err = active.group.Get(ctx, cmd.Key)
		} else if term := active.term.Load(); term != nil {
			value, err = term.Get(ctx, cmd.Key)
		} else {
			err = notLeaderError(active)
		}
		if err != nil || value == nil {
			return Result{}, err
		}
		return Result{Payload: events.NewPayload(value)}, nil
	})
}

// listMembers returns the list of the members.
func (b *bridge) listMembers(cmd *command) {
	view := b.node.View()
	r := Result{Members: []events.MemberObject{}}
	for _, m := range view.Members {
		r.Members = append(r.Members, events.NewMemberObject(m))
	}
	b.finishCommand(cmd, r, nil)
}

// watchMembers reports members that come and go.
func (b *bridge) watchMembers(cmd *command) {
	b.enqueue("", cmd, b.app.Opts.Timeout, func(ctx context.Context) (Result, error) {
		return Result{}, b.startRole(ctx, role{kind: roleWatch}, func(ctx context.Context, active *activeRole) error {
			close(active.started)
			for c, err := range b.node.Changes(ctx) {
				if err != nil {
					return nil // the node has ended, and watchNode reports that
				}
				if c.Kind != fabric.Synced {
					b.emit(events.NewChange(c, time.Now()))
				}
			}
			return nil
		})
	})
}
