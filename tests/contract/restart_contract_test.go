package contract

import (
	"context"
	"errors"
	"fmt"
	"io"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/nats-io/nats.go/jetstream"

	"github.com/natsfabric/natsfabric/balance"
	"github.com/natsfabric/natsfabric/consume"
	"github.com/natsfabric/natsfabric/election"
	"github.com/natsfabric/natsfabric/fabric"
	"github.com/natsfabric/natsfabric/internal/natstest"
	"github.com/natsfabric/natsfabric/internal/natstest/nodetest"
	"github.com/natsfabric/natsfabric/lock"
)

// TestRestartContract checks "What has ended can start again" of the guarantees for every kind of
// object. The node a ends its object, and at once creates one with the same name, while the node b
// uses that name too. The new object is left alone for a while, and must then work.
func TestRestartContract(t *testing.T) {
	natstest.Gate(t)
	for _, row := range restartRows {
		for _, what := range []string{"object", "node"} {
			natstest.RunBubble(t, row.name+"/"+what, func(t *testing.T, s *natstest.Server) {
				c := &restartCell{outageCell: &outageCell{t: t, server: s}}
				c.b, c.a = c.newNode("b"), c.newNode("a")
				peer := row.create(c, c.b)
				if row.exclusive {
					natstest.Check(t, peer.end(t.Context()))
					c.competeWith(row.create)
				} else {
					natstest.Check(t, peer.use(natstest.Within(t, restartTimeout)))
				}

				object := row.create(c, c.a)
				for round := range 3 {
					time.Sleep(2 * time.Second)
					if err := object.use(natstest.Within(t, restartTimeout)); err != nil {
						t.Fatalf("after %d restarts: %v", round, err)
					}

					began := time.Now()
					if what == "node" {
						natstest.Check(t, c.a.Leave(natstest.Within(t, restartTimeout)))
						c.a = c.newNode("a")
					} else {
						natstest.Check(t, object.end(natstest.Within(t, restartTimeout)))
					}
					object = row.create(c, c.a)
					if took := time.Since(began); took > restartTimeout {
						t.Fatalf("restart %d took %v, want at most %v", round+1, took, restartTimeout)
					}
				}
			})
		}
	}
}

// restartTimeout is far below the lease, whose end would free whatever the old object has left behind.
const restartTimeout = outageLease / 2

// peerTurnGap is how long a node waits between two turns. Otherwise it could win every one.
const peerTurnGap = 50 * time.Millisecond

// A restartCell is one cell of TestRestartContract.
type restartCell struct {
	*outageCell
	js      jetstream.JetStream // nil until a row needs a stream
	holders atomic.Int64        // of a term or a lock
}

// A restartable is an object of one node.
type restartable struct {
	use func(context.Context) error // fails unless the object works
	end func(context.Context) error
}

func (c *restartCell) newNode(pid fabric.PID) *fabric.Node {
	link := c.server.Link()
	link.Delay(time.Millisecond) // so that the end of one object can overlap the start of the next
	return natstest.Must(c.join(c.t.Context(), c.config(pid, link)))(c.t)
}

// otherThan returns the peer of node.
func (c *restartCell) otherThan(node *fabric.Node) *fabric.Node {
	if node == c.b {
		return c.a
	}
	return c.b
}

// competeWith makes b hold an exclusive object for a moment, again and again.
func (c *restartCell) competeWith(create func(*restartCell, *fabric.Node) restartable) {
	c.background(func(ctx context.Context) {
		for ctx.Err() == nil {
			object := create(c, c.b)
			time.Sleep(100 * time.Millisecond)
			object.end(ctx)
			time.Sleep(peerTurnGap)
		}
	})
}

// checkAlone fails the test if anyone else holds the term or the lock before ctx ends.
func (c *restartCell) checkAlone(ctx context.Context) {
	if n := c.holders.Add(1); n > 1 {
		c.t.Errorf("got %d holders, want 1", n)
	}
	context.AfterFunc(ctx, func() { c.holders.Add(-1) })
}

// running is for an object that lasts as long as a call. It starts run, which must call worked
// whenever its function is called. trigger makes that happen, and may be nil.
func (c *restartCell) running(run func(ctx context.Context, worked func()) error, trigger func(context.Context)) restartable {
	ctx, cancel := context.WithCancel(c.t.Context())
	worked, done := make(chan struct{}, 1), make(chan struct{})
	var result error
	go func() {
		defer close(done)
		result = run(ctx, func() { offer(worked, struct{}{}) })
	}()
	c.t.Cleanup(func() { <-done })

	use := func(ctx context.Context) error {
		for ctx.Err() == nil {
			if trigger != nil {
				trigger(ctx)
			}
			select {
			case <-worked:
				return nil
			case <-done:
				return fmt.Errorf("the call has returned %w", result)
			case <-time.After(50 * time.Millisecond):
			}
		}
		return errors.New("the function was not called")
	}
	return restartable{use, func(context.Context) error {
		cancel()
		<-done
		return nodetest.Unless(context.Canceled, result)
	}}
}

// handling is running for a handler of messages, which the node's peer sends.
func (c *restartCell) handling(node *fabric.Node, handle func(context.Context, messageHandler) error, send func(context.Context, *fabric.Node) error) restartable {
	return c.running(func(ctx context.Context, worked func()) error {
		return handle(ctx, func(context.Context, *fabric.Message) ([]byte, error) { worked(); return nil, nil })
	}, func(ctx context.Context) { send(ctx, c.otherThan(node)) })
}

type messageHandler = func(context.Context, *fabric.Message) ([]byte, error)

// takingTurns is running for exclusive work, which run calls once. Each node repeats it.
func takingTurns(run func(context.Context, *fabric.Node, workFunc) error) func(*restartCell, *fabric.Node) restartable {
	return func(c *restartCell, node *fabric.Node) restartable {
		return c.running(func(ctx context.Context, worked func()) error {
			for {
				err := run(ctx, node, func(context.Context) error {
					turn, end := context.WithCancel(context.WithoutCancel(ctx))
					c.checkAlone(turn)
					worked()
					time.Sleep(500 * time.Millisecond)
					end()
					return nil
				})
				if err != nil {
					return err
				}
				time.Sleep(peerTurnGap)
			}
		}, nil)
	}
}

// restartTerm returns the row for a way to get a term.
func restartTerm(get func(context.Context, *election.Election) (*election.Term, error)) func(*restartCell, *fabric.Node) restartable {
	return func(c *restartCell, node *fabric.Node) restartable {
		term, err := get(c.t.Context(), workElection(node))
		if err != nil {
			return failedToStart(err)
		}
		c.checkAlone(term.Context())
		return restartable{func(ctx context.Context) error { return term.Put(ctx, "k", nil) }, term.Resign}
	}
}

// restartLock returns the row for a way to get a lock.
func restartLock(get func(context.Context, *lock.Locker) (*lock.Lock, error)) func(*restartCell, *fabric.Node) restartable {
	return func(c *restartCell, node *fabric.Node) restartable {
		held, err := get(c.t.Context(), workLocker(node))
		if err != nil {
			return failedToStart(err)
		}
		c.checkAlone(held.Context())
		return restartable{func(context.Context) error { return context.Cause(held.Context()) }, held.Release}
	}
}

func failedToStart(err error) restartable {
	fail := func(context.Context) error { return err }
	return restartable{fail, fail}
}

// whileTaken retries try while its error is taken.
func whileTaken[T any](taken error, try func() (T, error)) (T, error) {
	for {
		v, err := try()
		if !errors.Is(err, taken) {
			return v, err
		}
		time.Sleep(10 * time.Millisecond)
	}
}

// restartMember returns the row for a member of a group. It joins before it is ready.
func restartMember(cfg balance.Config) func(*restartCell, *fabric.Node) restartable {
	return func(c *restartCell, node *fabric.Node) restartable {
		var ready atomic.Bool
		cfg := cfg
		cfg.Group, cfg.NotReady = "work", true
		cfg.OnRevoke = func(context.Context, []int) {}
		cfg.OnAssign = func(_ context.Context, indices []int) {
			if !ready.Load() {
				c.t.Errorf("%s has got %v before it was ready", node.PID(), indices)
			}
		}
		g := natstest.Must(balance.Join(c.t.Context(), node, cfg))(c.t)

		return restartable{func(ctx context.Context) error {
			ready.Store(true)
			if err := g.SetReady(ctx, true); err != nil {
				return err
			}
			for share, err := range g.Shares(ctx) {
				if err != nil || share.First >= 0 {
					return err
				}
			}
			return nil
		}, g.Leave}
	}
}

// publishToAllKeys publishes messages to a stream, so that every member of a consumer group gets some.
func (c *restartCell) publishToAllKeys(ctx context.Context) {
	for key := range 16 {
		c.js.Publish(ctx, fmt.Sprint("work.", key), nil)
	}
}

// restartConsumer joins, and calls Handle only when it is used. Messages wait meanwhile.
func restartConsumer(c *restartCell, node *fabric.Node) restartable {
	if c.js == nil {
		c.js = natstest.JetStream(c.t, c.server.Connect())
		natstest.CreateStream(c.t, c.js, jetstream.StreamConfig{Name: "WORK", Subjects: []string{"work.>"}})
	}
	consumer := natstest.Must(consume.Join(c.t.Context(), node, outageConsumer))(c.t)
	c.publishToAllKeys(c.t.Context())

	return restartable{func(ctx context.Context) error {
		return c.running(func(ctx context.Context, worked func()) error {
			return consumer.Handle(ctx, func(context.Context, *consume.Message) error { worked(); return nil })
		}, c.publishToAllKeys).use(ctx)
	}, consumer.Leave}
}

// restartStream sends a stream from the node a to b, or in the other direction.
func restartStream(incoming bool) func(*restartCell, *fabric.Node) restartable {
	return func(c *restartCell, node *fabric.Node) restartable {
		from, to := node, c.otherThan(node)
		if incoming {
			from, to = to, from
		}
		out := natstest.Must(from.OpenStream(c.t.Context(), to.PID(), "work", -1))(c.t)
		in := natstest.Must(to.AcceptStream(natstest.Within(c.t, restartTimeout)))(c.t)

		use := func(context.Context) error {
			if _, err := out.Write([]byte("x")); err != nil {
				return err
			}
			return errorOf(io.ReadFull(in, make([]byte, 1)))
		}
		if incoming {
			return restartable{use, func(context.Context) error { return in.Abort() }}
		}
		return restartable{use, func(context.Context) error { return out.Abort() }}
	}
}

// restartRows has the public calls that create an object with an end, or that run a function under a name.
var restartRows = []struct {
	name      string
	exclusive bool // create waits until the peer has ended its object
	create    func(*restartCell, *fabric.Node) restartable
}{
	{name: "fabric.Join", create: func(c *restartCell, node *fabric.Node) restartable {
		cfg := c.config(node.PID()+"2", c.server.Link())
		cfg.Mailbox.On = true
		second := natstest.Must(c.join(node.Context(), cfg))(c.t)
		context.AfterFunc(node.Context(), func() { second.Leave(node.Context()) })
		return restartable{func(ctx context.Context) error {
			if err := c.b.SendMsg(ctx, &fabric.Message{To: cfg.PID, Mode: fabric.Durable}); err != nil {
				return err
			}
			m, err := second.Receive(ctx)
			if err != nil {
				return err
			}
			return m.Done(ctx, nil)
		}, second.Leave}
	}},
	{name: "fabric.Node.Handle", create: func(c *restartCell, node *fabric.Node) restartable {
		return c.handling(node,
			func(ctx context.Context, f messageHandler) error { return node.Handle(ctx, 2, f) },
			func(ctx context.Context, from *fabric.Node) error {
				return from.SendMsg(ctx, &fabric.Message{To: node.PID(), Mode: fabric.Reliable})
			})
	}},
	{name: "fabric.Node.HandleByKey", create: func(c *restartCell, node *fabric.Node) restartable {
		return c.handling(node,
			func(ctx context.Context, f messageHandler) error { return node.HandleByKey(ctx, 2, oneKey, f) },
			func(ctx context.Context, from *fabric.Node) error { return errorOf(from.Request(ctx, node.PID(), nil)) })
	}},
	{name: "fabric.Node.Serve", create: func(c *restartCell, node *fabric.Node) restartable {
		return c.handling(node,
			func(ctx context.Context, f messageHandler) error { return node.Serve(ctx, "greet", 2, f) },
			func(ctx context.Context, from *fabric.Node) error { return errorOf(from.Anycast(ctx, "greet", nil)) })
	}},
	{name: "fabric.Node.HandleTopic", create: func(c *restartCell, node *fabric.Node) restartable {
		return c.handling(node,
			func(ctx context.Context, f messageHandler) error { return node.HandleTopic(ctx, "news", 2, f) },
			func(ctx context.Context, from *fabric.Node) error { return from.Publish(ctx, "news", nil) })
	}},
	{name: "fabric.Node.JoinTopic", create: func(c *restartCell, node *fabric.Node) restartable {
		topic := natstest.Must(node.JoinTopic(c.t.Context(), "news"))(c.t)
		return restartable{func(ctx context.Context) error {
			natstest.Check(c.t, c.otherThan(node).Publish(ctx, "news", nil))
			return errorOf(node.Receive(ctx))
		}, func(context.Context) error { topic.Leave(); return nil }}
	}},
	{name: "fabric.Node.OpenStream", create: restartStream(false)},
	{name: "fabric.Node.AcceptStream", create: restartStream(true)},

	{name: "election.Election.Campaign", exclusive: true, create: restartTerm(func(ctx context.Context, e *election.Election) (*election.Term, error) {
		return e.Campaign(ctx)
	})},
	{name: "election.Election.Try", exclusive: true, create: restartTerm(func(ctx context.Context, e *election.Election) (*election.Term, error) {
		return whileTaken(election.ErrTaken, func() (*election.Term, error) { return e.Try(ctx) })
	})},
	{name: "election.Election.Lead", create: takingTurns(runLead)},
	{name: "election.Election.RunNow", create: takingTurns(func(ctx context.Context, node *fabric.Node, f workFunc) error {
		return errorOf(workElection(node).RunNow(ctx, func(ctx context.Context, _ *election.Term) error { return f(ctx) }))
	})},
	{name: "election.Election.Each", create: func(c *restartCell, node *fabric.Node) restartable {
		return c.running(func(ctx context.Context, worked func()) error {
			return runEach(ctx, node, func(context.Context) error { worked(); return nil })
		}, func(ctx context.Context) { workElection(c.otherThan(node)).AskRun(ctx) }) // the peer may win every regular run
	}},
	{name: "election.Election.EachPeriod", create: func(c *restartCell, node *fabric.Node) restartable {
		return c.running(func(ctx context.Context, worked func()) error {
			return runEachPeriod(ctx, node, func(context.Context) error { worked(); return nil })
		}, func(ctx context.Context) { workElection(c.otherThan(node)).AskRun(ctx) })
	}},

	{name: "lock.Locker.Acquire", exclusive: true, create: restartLock(func(ctx context.Context, l *lock.Locker) (*lock.Lock, error) {
		return l.Acquire(ctx, "work")
	})},
	{name: "lock.Locker.TryAcquire", exclusive: true, create: restartLock(func(ctx context.Context, l *lock.Locker) (*lock.Lock, error) {
		return whileTaken(lock.ErrTaken, func() (*lock.Lock, error) { return l.TryAcquire(ctx, "work") })
	})},
	{name: "lock.Locker.Do", create: takingTurns(runDo)},

	{name: "balance.Join", create: restartMember(balance.Config{Mode: balance.Overlap})},
	{name: "balance.Join strict", create: restartMember(balance.Config{Mode: balance.StrictIndex})},
	{name: "balance.Join with partitions", create: restartMember(balance.Config{Mode: balance.StrictIndex, Partitions: 8})},
	{name: "balance.Join with Rejoin", create: restartMember(balance.Config{Mode: balance.StrictIndex, Partitions: 8, Rejoin: time.Minute})},
	{name: "balance.Observe", create: func(c *restartCell, node *fabric.Node) restartable {
		if node == c.b {
			c.withGroup()
		}
		g := natstest.Must(balance.Observe(c.t.Context(), node, balance.Config{Group: "work"}))(c.t)
		return restartable{func(context.Context) error {
			if owner := g.Partitions().OwnerOf(0); owner != "b" {
				return fmt.Errorf("the owner is %q, want b", owner)
			}
			return nil
		}, g.Leave}
	}},
	{name: "balance.Run", create: func(c *restartCell, node *fabric.Node) restartable {
		return c.running(func(ctx context.Context, worked func()) error {
			cfg := balance.Config{Group: "work", Partitions: 8, Mode: balance.StrictIndex}
			return balance.Run(ctx, node, cfg, func(ctx context.Context, _ *balance.Task) error { worked(); <-ctx.Done(); return nil })
		}, nil)
	}},

	{name: "consume.Join", create: restartConsumer},
}

// restartExemptions are the calls, or packages of calls, that need no row.
var restartExemptions = map[string]string{
	"embedded":                     "it is the server",
	"election/fence":               "it has no node",
	"fabric/classic":               "its Open and Close are Join and Leave",
	"fabric/fabrictest":            "its Join is fabric.Join",
	"status/web":                   "it has no name",
	"election.Election.Once":       "it runs once in a period, and leads as RunNow does",
	"election.Election.OnceAt":     "it runs once in a period, and leads as RunNow does",
	"election.Step":                "it is part of a job",
	"balance.Static":               "it has no node",
	"balance.RunStatic":            "it has no node",
	"consume.Consumer.HandleState": "it is Handle with a wrapped handler",
	"consume.Consumer.Handle":      "the row of Join calls it",
}

func TestRestartContractIsComplete(t *testing.T) {
	natstest.Gate(t)
	api := publicFuncs(t)
	var rows []string
	for _, row := range restartRows {
		rows = append(rows, row.name)
	}

	hasEnd := map[string]bool{}
	for _, f := range api {
		method := strings.TrimPrefix(f.name, f.receiver+".")
		if slices.Contains([]string{"Leave", "Close", "Release", "Resign"}, method) {
			hasEnd[f.receiver] = true
		}
	}
	isWork := func(typ string) bool {
		return strings.HasPrefix(typ, "func(") && strings.Contains(typ, "context.Context") || typ == "consume.Handler"
	}
	checkTableIsComplete(t, api, "restartRows", rows, restartExemptions, func(f publicFunc) bool {
		return len(f.results) > 0 && hasEnd[f.results[0]] || f.takesContext() && slices.ContainsFunc(f.params, isWork)
	})
}
