package random

import (
	"context"
	"errors"
	"fmt"
	"io"
	"sync"

	"github.com/natsfabric/natsfabric/fabric"
)

const (
	serviceName = "service"
	topicName   = "topic"
)

func messaging() *feature {
	return &feature{
		name:  "messaging",
		calls: 300,
		operations: []operation{
			{name: "handle", do: handleMessages},
			{name: "request", do: request, nestable: true},
			{name: "send", do: send, nestable: true},
			{name: "gather", do: gather, nestable: true},
			{name: "receive", do: receive},
			{name: "topic", do: useTopic},
			{name: "byte stream", do: writeStream, nestable: true},
			{name: "accept stream", do: acceptStream},
			{name: "members", do: watchMembers},
		},
		serve: func(a *actor) {
			a.concurrently(handleInbox, handleService, readStreams, greetNewMembers, sendTraffic, sendMailBursts)
		},
		faults:      messageFaults(),
		firstFaults: disturbFreshMembers,
		converged: func(actors []*actor) error {
			return errors.Join(everyDurableMessageIsSettled(actors), actors[0].run.messages.checkLosses())
		},
		advances: everyMailboxAdvances,
		probe:    exchangeMessages,
	}
}

// newData returns the data of a message, which no other message has.
func (a *actor) newData() []byte {
	return fmt.Appendf(nil, "%s-%d-%d", a.label, a.below(1<<30), a.below(1<<30))
}

// echo returns a handler that replies with the request.
func (a *actor) echo(cb *callbacks) func(context.Context, *fabric.Message) ([]byte, error) {
	return func(ctx context.Context, m *fabric.Message) ([]byte, error) {
		defer cb.enter(a, "the handler")()
		recordResult := a.run.messages.recordArrival(a, m)
		if m.IsRequest() && a.failsRequests.Load() {
			return nil, errCallback
		}
		a.awaitCatchUp(ctx)
		a.forward(ctx, m)

		work := a.behave
		if m.Type == slowType {
			work = a.handleSlowly
		}
		err := work(ctx)
		recordResult(ctx, err)
		if m.IsRequest() && err == nil {
			a.run.messages.recordReply(a, m)
		}
		return m.Data, err
	}
}

// handleMessages also sends, so that its handlers have work in every mix.
func handleMessages(a *actor) {
	a.concurrently(
		pick(a.dice, handleInbox, handleByKey, handleService),
		func(a *actor) { a.repeat(func() { pick(a.dice, request, send)(a) }) },
	)
}

func handleInbox(a *actor) {
	if !a.run.hasWorkers() && a.chance(80) {
		handleInOrder(a)
		return
	}

	workers := 1 + a.below(3)
	if a.patient && a.run.hasFault("slow handler") {
		workers += maxSlowMessages
	}
	err := a.callBlocking("Node.Handle", func(ctx context.Context, cb *callbacks) error {
		return a.node.Handle(ctx, workers, a.echo(cb))
	})
	a.checkReturn("Node.Handle", err)
}

// handleInOrder handles one message at a time, apart from the slow ones.
func handleInOrder(a *actor) {
	a.receivesInOrder = true
	key := func(m *fabric.Message) string {
		if m.Type == slowType {
			return ""
		}
		return "ordered"
	}
	err := a.callBlocking("Node.Handle", func(ctx context.Context, cb *callbacks) error {
		if a.run.hasFault("slow handler") {
			return a.node.HandleByKey(ctx, 1+maxSlowMessages, key, a.echo(cb))
		}
		return a.node.Handle(ctx, 1, a.echo(cb))
	})
	a.checkReturn("Node.Handle", err)
}

func handleByKey(a *actor) {
	sender := func(m *fabric.Message) string { return string(m.From) }
	a.callBlocking("Node.HandleByKey", func(ctx context.Context, cb *callbacks) error {
		return a.node.HandleByKey(ctx, 1+a.below(3), sender, a.echo(cb))
	})
}

func handleService(a *actor) {
	err := a.callBlocking("Node.Serve", func(ctx context.Context, cb *callbacks) error {
		return a.node.Serve(ctx, serviceName, 1+a.below(3), a.echo(cb))
	})
	a.checkReturn("Node.Serve", err)
}

func request(a *actor) {
	if a.chance(50) {
		a.requestFrom(pick(a.dice, pids...), a.newDataFor(fabric.Fast))
	} else {
		a.anycast()
	}
}

func (a *actor) requestFrom(to fabric.PID, data []byte) error {
	return a.call(fmt.Sprintf("Node.Request of %d bytes to %s", len(data), to), func(ctx context.Context) error {
		reply, err := a.node.Request(ctx, to, data)
		return a.checkReply(data, reply, err)
	})
}

func (a *actor) anycast() error {
	data := a.newData()
	return a.call("Node.Anycast", func(ctx context.Context) error {
		reply, err := a.node.Anycast(ctx, serviceName, data)
		return a.checkReply(data, reply, err)
	})
}

func send(a *actor) {
	to := a.pickReceiver()
	mode := pick(a.dice, fabric.Standard, fabric.Fast, fabric.Acked, fabric.Reliable, fabric.Durable)
	for range 1 + a.below(3) {
		a.sendTo(to, mode, a.newDataFor(mode))
	}
	if a.chance(30) {
		a.call("Node.Flush", a.node.Flush)
	}
}

func (a *actor) sendTo(to fabric.PID, mode fabric.Mode, data []byte) error {
	m := a.newMessage(to, mode, data)
	return a.call(fmt.Sprintf("Node.SendMsg %v to %s: %.60s", mode, to, m.Data), func(ctx context.Context) error {
		return a.sendMessage(ctx, m)
	})
}

func gather(a *actor) {
	query := pick(a.dice, fabric.Query{}, fabric.Query{Count: 1}, fabric.Query{Topic: topicName, Silence: a.run.tempo})
	a.call("Node.Gather", func(ctx context.Context) error {
		return readSome(a, a.node.Gather(ctx, query, a.newData()))
	})
}

func receive(a *actor) {
	var m *fabric.Message
	err := a.call("Node.Receive", func(ctx context.Context) (err error) {
		m, err = a.node.Receive(ctx)
		return err
	})
	if err != nil {
		return
	}

	recordResult := a.run.messages.recordArrival(a, m)
	a.pause()
	if m.IsRequest() {
		a.call("Message.Reply", func(ctx context.Context) error { return m.Reply(ctx, m.Data) })
	}

	// If the context has ended, Done does nothing. The program then keeps m until its process ends.
	result := pick(a.dice, nil, errCallback)
	if a.call("Message.Done", func(ctx context.Context) error { return m.Done(ctx, result) }) == nil {
		recordResult(a.run.t.Context(), result)
	}
}

func useTopic(a *actor) {
	joinTopic := func(a *actor) {
		var topic *fabric.Topic
		err := a.call("Node.JoinTopic", func(ctx context.Context) (err error) {
			topic, err = a.node.JoinTopic(ctx, topicName)
			return err
		})
		if err == nil {
			a.pause()
			topic.Leave()
		}
	}
	handleTopic := func(a *actor) {
		a.callBlocking("Node.HandleTopic", func(ctx context.Context, cb *callbacks) error {
			return a.node.HandleTopic(ctx, topicName, 1+a.below(3), a.echo(cb))
		})
	}

	a.concurrently(pick(a.dice, joinTopic, handleTopic), func(a *actor) {
		a.repeat(func() {
			a.call("Node.Publish", func(ctx context.Context) error { return a.node.Publish(ctx, topicName, a.newData()) })
		})
	})
}

func writeStream(a *actor) {
	to := pick(a.dice, pids...)
	data := make([]byte, pick(a.dice, 0, 100, 40_000))
	a.call(fmt.Sprint("Node.OpenStream to ", to), func(ctx context.Context) error {
		out, err := a.node.OpenStream(ctx, to, "stream", int64(len(data)))
		if err != nil {
			return err
		}
		if a.chance(30) {
			err = out.AwaitAccept(ctx)
		}
		if err == nil {
			_, err = out.Write(data)
		}
		if err != nil || a.chance(30) {
			return errors.Join(err, out.Abort())
		}
		return out.Close()
	})
}

func acceptStream(a *actor) {
	a.call("Node.AcceptStream", func(ctx context.Context) error {
		in, err := a.node.AcceptStream(ctx)
		if err == nil {
			readStream(ctx, a, in)
		}
		return err
	})
}

// readStreams reads each stream in a goroutine of its own. One whose abort was lost blocks its
// reader until it times out.
func readStreams(a *actor) {
	var readers sync.WaitGroup
	defer readers.Wait()
	for {
		in, err := a.node.AcceptStream(a.ctx)
		if err != nil {
			a.checkReturn("Node.AcceptStream", err)
			return
		}
		readers.Go(func() { readStream(a.ctx, a, in) })
	}
}

func readStream(ctx context.Context, a *actor, in *fabric.InStream) {
	defer in.Close()
	defer context.AfterFunc(ctx, func() { in.Close() })() // Read takes no context

	data, err := io.ReadAll(in)
	if err != nil {
		return // a writer may abort
	}
	if int64(len(data)) != in.Size {
		failf("incomplete byte stream: %s has read %d of %d bytes without an error", a.label, len(data), in.Size)
	}
	a.received.Store(messageName(data), true)
}

func watchMembers(a *actor) {
	a.node.Stats()
	a.callOneOf(map[string]func(context.Context) error{
		"Node.Changes":       func(ctx context.Context) error { return readSome(a, a.node.Changes(ctx)) },
		"Node.Events":        func(ctx context.Context) error { return readSome(a, a.node.Events(ctx)) },
		"Node.DeadLetters":   func(ctx context.Context) error { return readSome(a, a.node.DeadLetters(ctx)) },
		"Node.Mail":          func(ctx context.Context) error { return errorOf(a.node.Mail(ctx)) },
		"Node.AwaitMembers":  func(ctx context.Context) error { return errorOf(a.node.AwaitMembers(ctx, len(pids))) },
		"Node.SetMetaKey":    func(ctx context.Context) error { return a.node.SetMetaKey(ctx, "key", string(a.newData())) },
		"Node.DeleteMetaKey": func(ctx context.Context) error { return a.node.DeleteMetaKey(ctx, "key") },
	})
}
