package contract

import (
	"context"
	"io"
	"iter"
	"log/slog"
	"sync"
	"testing"
	"time"

	"github.com/nats-io/nats.go/jetstream"
	sdktrace "go.opentelemetry.io/otel/sdk/trace"
	"go.opentelemetry.io/otel/sdk/trace/tracetest"

	"github.com/natsfabric/natsfabric/balance"
	"github.com/natsfabric/natsfabric/consume"
	"github.com/natsfabric/natsfabric/election"
	"github.com/natsfabric/natsfabric/election/fence"
	"github.com/natsfabric/natsfabric/fabric"
	"github.com/natsfabric/natsfabric/fabric/classic/cluster"
	"github.com/natsfabric/natsfabric/fabric/middleware"
	"github.com/natsfabric/natsfabric/fabric/otelfabric"
	"github.com/natsfabric/natsfabric/fabric/typed"
	"github.com/natsfabric/natsfabric/internal/natstest"
	"github.com/natsfabric/natsfabric/lock"
)

// A memoryFabric has what the calls in memoryRows need. The node a makes the calls, and b answers.
// Nothing reads the inbox of a, so its messages to itself stay there.
type memoryFabric struct {
	t                *testing.T
	a, b             *fabric.Node
	linkOfA, linkOfB *natstest.Link
	logger           *slog.Logger // keeps its records, as a handler that writes in the background does

	peer      *middleware.Peer
	classic   *cluster.Node
	outStream *fabric.OutStream
	js        jetstream.JetStream
	leader    *election.Election
	term      *election.Term     // of leader; it has begun a run
	stopJob   context.CancelFunc // ends the call that has begun the run of term
	job       *election.Election // it has had a run
	publisher *election.StreamPublisher
	group     *balance.Group // a has its only partition
	routed    *balance.Group // b has its only partition
	task      *balance.Task
	consumed  *consume.Message // its handler is running
	locker    *lock.Locker     // b holds the lock "taken"
}

func newMemoryFabric(t *testing.T, s *natstest.Server) *memoryFabric {
	f := &memoryFabric{t: t, linkOfA: s.Link(), linkOfB: s.Link(), logger: slog.New(&recordKeeper{})}
	f.a = f.join("a", f.linkOfA)
	f.b = f.join("b", f.linkOfB)
	f.setUpMessages()
	f.setUpWork()
	f.setUpConsumer()

	t.Cleanup(f.heal) // so that the nodes leave at once
	time.Sleep(time.Second)
	return f
}

// heal ends a situation, so that one row does not fill a window or break a connection for the next.
func (f *memoryFabric) heal() {
	f.linkOfA.Heal()
	f.linkOfB.Heal()
}

func (f *memoryFabric) config(pid fabric.PID, link *natstest.Link) fabric.Config {
	return fabric.Config{
		Cluster: "c", PID: pid, NATS: link.Options(), Logger: f.logger,
		Lease: memoryLease, LeaseOnly: true, // so that no situation ends a term or changes the view
		Offline: fabric.Offline{TTL: fabric.MaxLease}, Mailbox: fabric.Mailbox{On: true},
	}
}

func (f *memoryFabric) adminConfig() fabric.Config { return f.config("admin", f.linkOfA) }

func (f *memoryFabric) join(pid fabric.PID, link *natstest.Link) *fabric.Node {
	node := natstest.Must(fabric.Join(f.t.Context(), f.config(pid, link)))(f.t)
	f.t.Cleanup(func() { _ = node.Leave(f.t.Context()) }) // it may be cut off
	return node
}

// background runs work until the test ends.
func (f *memoryFabric) background(work func(context.Context)) {
	var wg sync.WaitGroup
	wg.Go(func() { work(f.t.Context()) })
	f.t.Cleanup(wg.Wait)
}

func (f *memoryFabric) setUpMessages() {
	t := f.t
	f.background(func(ctx context.Context) { f.b.Handle(ctx, 1, echo) })
	f.background(func(ctx context.Context) { f.b.Serve(ctx, "shop", 1, echo) })
	f.background(func(ctx context.Context) { f.b.HandleTopic(ctx, "poll", 1, echo) })
	natstest.Must(f.a.AwaitMembers(t.Context(), 2))(t)
	natstest.Check(t, f.a.SendMsg(t.Context(), &fabric.Message{To: "b", Mode: fabric.Durable})) // checks the streams

	f.outStream = natstest.Must(f.a.OpenStream(t.Context(), "b", "file", -1))(t)
	in := natstest.Must(f.b.AcceptStream(t.Context()))(t)
	f.background(func(context.Context) { io.Copy(io.Discard, in) })
	t.Cleanup(func() { _ = in.Abort() }) // the stream may have failed

	spans := sdktrace.NewTracerProvider(sdktrace.WithSpanProcessor(tracetest.NewSpanRecorder()))
	f.peer = middleware.Wrap(f.a,
		otelfabric.Trace{Provider: spans}, middleware.Recover{}, middleware.Slow{Over: memoryCallTimeout / 2, Logger: f.logger},
		middleware.Dedup{}, middleware.Retry{}, middleware.Timeout{}, middleware.Throttle{Rate: 1000, PerPeer: true})

	f.classic = natstest.Must(cluster.New(f.join("classic", f.linkOfA), cluster.Config{Timeout: memoryCallTimeout}))(t)
	t.Cleanup(func() { _ = f.classic.Close() }) // it reports the messages that a situation has lost
}

func (f *memoryFabric) setUpWork() {
	t, ctx := f.t, f.t.Context()
	f.js = natstest.Must(f.a.JetStream(ctx))(t)
	t.Cleanup(f.js.Conn().Close)
	natstest.CreateStream(t, f.js, jetstream.StreamConfig{Name: "OUT", Subjects: []string{"out.>"}, AllowRollup: true})

	f.leader = natstest.Must(election.New(f.a, election.Config{Name: "leader"}))(t)
	jobCtx, stopJob := context.WithCancel(ctx)
	f.term, f.stopJob = startJob(jobCtx, t, f.leader), stopJob
	f.publisher = natstest.Must(election.FenceStream(ctx, f.js, f.term, "OUT", "out.fence"))(t)
	natstest.Check(t, runOnce(ctx, f.b, noWork))
	f.job = workElection(f.a)

	f.group = natstest.Must(balance.Join(ctx, f.a, outageGroup))(t)
	natstest.Must(balance.Join(ctx, f.b, balance.Config{Group: "routed", Partitions: 1, OnRequest: echo}))(t)
	f.routed = natstest.Must(balance.Observe(ctx, f.a, balance.Config{Group: "routed"}))(t)
	tasks := make(chan *balance.Task, 1)
	f.background(func(ctx context.Context) {
		cfg := balance.Config{Group: "tasks", Partitions: 1, Mode: balance.StrictIndex}
		balance.Run(ctx, f.a, cfg, func(ctx context.Context, task *balance.Task) error {
			offer(tasks, task)
			<-ctx.Done()
			return nil
		})
	})
	f.task = natstest.Await(t, "the task", tasks)

	f.locker = natstest.Must(lock.New(f.a, lock.Config{Limit: 2}))(t) // each row runs twice
	natstest.Must(workLocker(f.b).Acquire(ctx, "taken"))(t)
}

func (f *memoryFabric) setUpConsumer() {
	t := f.t
	natstest.CreateStream(t, f.js, jetstream.StreamConfig{Name: "WORK", Subjects: []string{"work.>"}})
	natstest.Must(f.js.Publish(t.Context(), "work.ada", nil))(t)
	cfg := consume.Config{Stream: "WORK", Group: "readers", KeyToken: 2, Output: consume.Output{Stream: "OUT", Progress: "out.progress", AtLeastOnce: true}}
	consumer := natstest.Must(consume.Join(t.Context(), f.a, cfg))(t)

	messages := make(chan *consume.Message, 1)
	f.background(func(ctx context.Context) {
		consumer.Handle(ctx, func(_ context.Context, m *consume.Message) error {
			offer(messages, m)
			<-ctx.Done()
			return ctx.Err()
		})
	})
	f.consumed = natstest.Await(t, "the message", messages)
}

// echo replies with the request, so that a typed call can decode the reply.
func echo(ctx context.Context, m *fabric.Message) ([]byte, error) {
	if m.IsRequest() {
		return nil, m.ReplyMsg(ctx, m)
	}
	return nil, nil
}

// answerRequest lets from send a request to a, and passes it to answer. If the situation does not
// let the request through, it does nothing.
func (c *memoryCall) answerRequest(from *fabric.Node, answer func(*fabric.Message) error) {
	var reply *fabric.Message
	var wg sync.WaitGroup
	wg.Go(func() { reply, _ = from.RequestMsg(c.ctx, &fabric.Message{To: "a", Type: "Question"}) })

	for {
		m, err := c.a.Receive(c.ctx)
		if err != nil {
			c.keep(err)
			break
		}
		if m.Type == "Question" {
			c.keep(answer(m))
			break
		}
	}
	wg.Wait()
	c.keep(reply)
}

// readStream opens a stream from a to itself, and reads from it into buffer.
func (c *memoryCall) readStream(buffer []byte) (int, error) {
	out, err := c.a.OpenStream(c.ctx, "a", "file", -1)
	if err != nil {
		return 0, err
	}
	if _, err := out.Write([]byte("text")); err != nil {
		return 0, err
	}
	in, err := c.a.AcceptStream(c.ctx)
	if err != nil {
		return 0, err
	}
	c.keep(in)
	return in.Read(buffer)
}

// openGate opens a gate until the test ends.
func (c *memoryCall) openGate(path string) (*fence.Gate, error) {
	gate, err := fence.Open(path)
	if err == nil {
		c.t.Cleanup(func() { natstest.Check(c.t, gate.Close()) })
	}
	return gate, err
}

// collect returns all that seq yields.
func collect[T any](seq iter.Seq2[T, error]) (all []T, err error) {
	for v, yielded := range seq {
		all = append(all, v)
		if yielded != nil {
			err = yielded
		}
	}
	return all, err
}

// An order is the value of typed messages.
type order struct{ Item string }

func (c *memoryCall) order() order { return order{Item: c.str("item")} }

func (c *memoryCall) typedMessage() *typed.Message[order] {
	return &typed.Message[order]{Message: c.message(fabric.Message{To: "b"}), Value: c.order()}
}

// A recordKeeper is a log handler that keeps every record and attribute, at all levels.
type recordKeeper struct {
	mu   sync.Mutex
	kept []any
}

func (k *recordKeeper) Enabled(context.Context, slog.Level) bool { return true }

func (k *recordKeeper) WithGroup(string) slog.Handler { return k }

func (k *recordKeeper) WithAttrs(attrs []slog.Attr) slog.Handler {
	k.keep(attrs)
	return k
}

func (k *recordKeeper) Handle(_ context.Context, r slog.Record) error {
	k.keep(r.Clone())
	return nil
}

func (k *recordKeeper) keep(v any) {
	k.mu.Lock()
	defer k.mu.Unlock()
	k.kept = append(k.kept, v)
}
