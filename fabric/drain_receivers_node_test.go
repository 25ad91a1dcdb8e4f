package fabric_test

import (
	"context"
	"fmt"
	"io"
	"iter"
	"sync/atomic"
	"testing"
	"time"

	"github.com/natsfabric/natsfabric/balance"
	"github.com/natsfabric/natsfabric/fabric"
	"github.com/natsfabric/natsfabric/internal/natstest"
	"github.com/natsfabric/natsfabric/internal/natstest/memcluster"
)

// A wayToReceive is a row of the table of TestDrainWithEachWayToReceive.
type wayToReceive struct {
	name string
	// start begins to receive, and returns.
	start func(*receivingNode)
	// awaited are the deliveries that are finished when Drain returns.
	awaited []delivery
	// unseen are those whose end the node cannot see. Drain returns nil while the program works on
	// them, as its comment says.
	unseen []delivery
	// sample makes a plain .ci/run try the row on three servers too.
	sample bool
}

func waysToReceive() []wayToReceive {
	notDurable := []delivery{asFast, asAcked, asHandled, asReliable, asParts, asRequest}
	onlyDurable := []delivery{asDurable}
	direct := append([]delivery{asDurable}, notDurable...)
	toTopic := []delivery{asPublished, asGathered}

	return []wayToReceive{
		{name: "a loop over Messages", start: (*receivingNode).startLoop, awaited: direct, sample: true},
		{name: "two loops", start: (*receivingNode).startTwoLoops, awaited: direct},
		{name: "a loop after JoinTopic", start: (*receivingNode).startTopicLoop, awaited: toTopic},
		{name: "iter.Pull2 of Messages", start: (*receivingNode).startPull, awaited: direct},
		{name: "Handle", start: (*receivingNode).startHandle, awaited: direct},
		{name: "HandleByKey", start: (*receivingNode).startHandleByKey, awaited: direct},
		{name: "HandleTopic", start: (*receivingNode).startHandleTopic, awaited: toTopic},
		{name: "Serve", start: (*receivingNode).startServe, awaited: []delivery{asAnycast}},
		{name: "OnRequest of a group", start: (*receivingNode).startOnRequest, awaited: []delivery{asKeyRequest}},
		{name: "AcceptStream", start: (*receivingNode).startAcceptStream, awaited: []delivery{asStream}},

		// Drain waits for a Durable message until Done, whoever has it.
		{name: "Receive", start: (*receivingNode).startReceive, awaited: onlyDurable, unseen: notDurable, sample: true},
		{name: "ReceiveInto", start: (*receivingNode).startReceiveInto, awaited: onlyDurable, unseen: notDurable},
		{name: "a loop that starts goroutines", start: (*receivingNode).startLoopWithGoroutines, awaited: onlyDurable, unseen: notDurable},
		{name: "a loop that feeds a channel", start: (*receivingNode).startLoopWithChannel, awaited: onlyDurable, unseen: notDurable},

		// Handle calls Done as soon as its function returns.
		{name: "a handler that starts goroutines", start: (*receivingNode).startHandleWithGoroutines, unseen: direct},
	}
}

// Each cell of the table drains a node that has just begun with the first of three messages.
func TestDrainWithEachWayToReceive(t *testing.T) {
	natstest.Medium(t)
	for _, way := range waysToReceive() {
		natstest.RunBubble(t, "one server/"+way.name, func(t *testing.T, s *natstest.Server) {
			way.check(t, join(t, s, "sender"), func(pid fabric.PID) *fabric.Node {
				return join(t, s, string(pid), mailbox)
			})
		})

		t.Run("three servers/"+way.name, func(t *testing.T) {
			if way.sample {
				natstest.Long(t)
			} else {
				natstest.Slow(t)
			}
			memcluster.Bubble(t, func(t *testing.T, c *memcluster.Cluster) {
				joinVia := func(server int, cfg fabric.Config) *fabric.Node {
					cfg.Cluster = "c"
					cfg.URL = memcluster.URLs
					cfg.NATS = c.Link(server).Options()
					cfg.Logger = natstest.Logger(t, string(cfg.PID))
					n := natstest.Must(fabric.Join(within(t, time.Minute), cfg))(t)
					t.Cleanup(func() { n.Leave(within(t, time.Minute)) })
					return n
				}
				way.check(t, joinVia(0, fabric.Config{PID: "sender"}), func(pid fabric.PID) *fabric.Node {
					return joinVia(1, fabric.Config{PID: pid, Mailbox: fabric.Mailbox{On: true}})
				})
			})
		})
	}
}

const (
	messagesPerCell = 3
	workPerMessage  = time.Second
)

// check tries each delivery of the row on a new node.
func (way wayToReceive) check(t *testing.T, sender *fabric.Node, joinReceiver func(fabric.PID) *fabric.Node) {
	for i, d := range way.awaited {
		finished, sends := way.drainBusyNode(t, sender, joinReceiver(fabric.PID(fmt.Sprint("awaited-", i))), d)
		if finished != messagesPerCell {
			t.Errorf("%s: %d messages were finished when Drain returned, want %d", d.name, finished, messagesPerCell)
		}
		for _, sent := range sends {
			if err := <-sent; err != nil {
				t.Errorf("%s: the sender got %v, want no error", d.name, err)
			}
		}
	}

	for i, d := range way.unseen {
		finished, _ := way.drainBusyNode(t, sender, joinReceiver(fabric.PID(fmt.Sprint("unseen-", i))), d)
		if finished == messagesPerCell {
			t.Errorf("%s: all %d messages were finished when Drain returned, want fewer", d.name, finished)
		}
	}
	time.Sleep(messagesPerCell * workPerMessage) // the bubble must outlast the work that Drain has left
}

// drainBusyNode returns how many messages node had finished when Drain returned, and the results of
// their sends.
func (way wayToReceive) drainBusyNode(t *testing.T, sender, node *fabric.Node, d delivery) (finished int32, sends []<-chan error) {
	r := &receivingNode{Node: node, t: t, ctx: t.Context()}
	way.start(r)
	time.Sleep(200 * time.Millisecond) // all servers know its subscriptions

	for range messagesPerCell {
		sends = append(sends, natstest.Go(func() error { return d.send(t.Context(), sender, node.PID()) }))
	}
	time.Sleep(workPerMessage / 4)

	began := time.Now()
	if err := node.Drain(within(t, time.Minute)); err != nil {
		t.Errorf("%s: Drain = %v, want nil", d.name, err)
	}
	if took, limit := time.Since(began), (messagesPerCell+1)*workPerMessage; took > limit {
		t.Errorf("%s: Drain took %v, want at most %v", d.name, took, limit)
	}
	return r.finished.Load(), sends
}

// A delivery is a way to send a message to a node. Its topic, service and group have the name of
// its PID.
type delivery struct {
	name string
	send func(ctx context.Context, from *fabric.Node, to fabric.PID) error
}

var (
	asFast     = sendingMsg("Fast", fabric.Message{Mode: fabric.Fast})
	asAcked    = sendingMsg("Acked", fabric.Message{Mode: fabric.Acked})
	asHandled  = sendingMsg("Acked when handled", fabric.Message{Mode: fabric.Acked, Ack: fabric.Handled})
	asReliable = sendingMsg("Reliable", fabric.Message{Mode: fabric.Reliable})
	asDurable  = sendingMsg("Durable", fabric.Message{Mode: fabric.Durable})

	asParts = delivery{"a message in parts", func(ctx context.Context, from *fabric.Node, to fabric.PID) error {
		return from.Send(ctx, to, make([]byte, 1<<20+1))
	}}
	asRequest = delivery{"Request", func(ctx context.Context, from *fabric.Node, to fabric.PID) error {
		_, err := from.Request(ctx, to, nil)
		return err
	}}
	asPublished = delivery{"Publish", func(ctx context.Context, from *fabric.Node, to fabric.PID) error {
		return from.Publish(ctx, string(to), nil)
	}}
	asGathered = delivery{"Gather", func(ctx context.Context, from *fabric.Node, to fabric.PID) error {
		for _, err := range from.Gather(ctx, fabric.Query{Topic: string(to), Count: 1}, nil) {
			if err != nil {
				return err
			}
		}
		return nil
	}}
	asAnycast = delivery{"Anycast", func(ctx context.Context, from *fabric.Node, to fabric.PID) error {
		_, err := from.Anycast(ctx, string(to), nil)
		return err
	}}
	asKeyRequest = delivery{"Group.Request", func(ctx context.Context, from *fabric.Node, to fabric.PID) error {
		group, err := balance.Observe(ctx, from, balance.Config{Group: string(to)})
		if err != nil {
			return err
		}
		defer group.Leave(ctx)

		_, err = group.Request(ctx, "key", nil)
		return err
	}}
	asStream = delivery{"a byte stream", func(ctx context.Context, from *fabric.Node, to fabric.PID) error {
		return sendStream(ctx, from, to, []byte("content"))
	}}
)

func sendingMsg(name string, template fabric.Message) delivery {
	return delivery{name, func(ctx context.Context, from *fabric.Node, to fabric.PID) error {
		m := template
		m.To = to
		return from.SendMsg(ctx, &m)
	}}
}

// A receivingNode is the program that a cell drains.
type receivingNode struct {
	*fabric.Node
	t        *testing.T
	ctx      context.Context
	finished atomic.Int32
}

func (r *receivingNode) work() {
	time.Sleep(workPerMessage)
	r.finished.Add(1)
}

func (r *receivingNode) handle(context.Context, *fabric.Message) ([]byte, error) {
	r.work()
	return nil, nil
}

// workAndAnswer does what a program without a handler must do with m.
func (r *receivingNode) workAndAnswer(m *fabric.Message) {
	r.work()
	if m.IsRequest() {
		m.Reply(r.ctx, nil)
	} else {
		m.Done(r.ctx, nil)
	}
}

func (r *receivingNode) startLoop() { go loopOverMessages(r.ctx, r.Node, r.workAndAnswer) }

func (r *receivingNode) startTwoLoops() {
	r.startLoop()
	r.startLoop()
}

func (r *receivingNode) startTopicLoop() {
	natstest.Must(r.JoinTopic(r.ctx, string(r.PID())))(r.t)
	r.startLoop()
}

func (r *receivingNode) startPull() {
	go func() {
		next, stop := iter.Pull2(r.Messages(r.ctx))
		defer stop()
		for m, err, _ := next(); err == nil; m, err, _ = next() {
			r.workAndAnswer(m)
		}
	}()
}

func (r *receivingNode) startHandle() { go r.Handle(r.ctx, 2, r.handle) }

func (r *receivingNode) startHandleByKey() {
	go r.HandleByKey(r.ctx, 2, func(*fabric.Message) string { return "key" }, r.handle)
}

func (r *receivingNode) startHandleTopic() { go r.HandleTopic(r.ctx, string(r.PID()), 1, r.handle) }

func (r *receivingNode) startServe() { go r.Serve(r.ctx, string(r.PID()), 1, r.handle) }

func (r *receivingNode) startOnRequest() {
	cfg := balance.Config{Group: string(r.PID()), Partitions: 2, OnRequest: r.handle}
	natstest.Must(balance.Join(r.ctx, r.Node, cfg))(r.t)
}

func (r *receivingNode) startAcceptStream() {
	go func() {
		for {
			stream, err := r.AcceptStream(r.ctx)
			if err != nil {
				return
			}
			r.work()
			io.Copy(io.Discard, stream)
			stream.Close()
		}
	}()
}

func (r *receivingNode) startReceive() {
	go func() {
		for {
			m, err := r.Receive(r.ctx)
			if err != nil {
				return
			}
			r.workAndAnswer(m)
		}
	}()
}

func (r *receivingNode) startReceiveInto() {
	go func() {
		var m fabric.Message
		for r.ReceiveInto(r.ctx, &m) == nil {
			r.workAndAnswer(&m)
		}
	}()
}

func (r *receivingNode) startLoopWithGoroutines() {
	go loopOverMessages(r.ctx, r.Node, func(m *fabric.Message) { go r.workAndAnswer(m) })
}

func (r *receivingNode) startLoopWithChannel() {
	queue := make(chan *fabric.Message)
	go func() {
		defer close(queue)
		loopOverMessages(r.ctx, r.Node, func(m *fabric.Message) { queue <- m })
	}()
	go func() {
		for m := range queue {
			r.workAndAnswer(m)
		}
	}()
}

func (r *receivingNode) startHandleWithGoroutines() {
	go r.Handle(r.ctx, 1, func(context.Context, *fabric.Message) ([]byte, error) {
		go r.work()
		return nil, nil
	})
}
