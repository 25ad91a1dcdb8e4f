package contract

import (
	"context"
	"errors"
	"fmt"
	"iter"
	"path/filepath"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/natsfabric/natsfabric/balance"
	"github.com/natsfabric/natsfabric/election"
	"github.com/natsfabric/natsfabric/election/fence"
	"github.com/natsfabric/natsfabric/fabric"
	"github.com/natsfabric/natsfabric/internal/coordination/inside"
	"github.com/natsfabric/natsfabric/internal/natstest"
	"github.com/natsfabric/natsfabric/status"
)

// TestPanicContract checks "A recovered panic holds nothing" of the guarantees for every callback that
// runs in the caller's goroutine. The panic must reach the caller at once. Then the same call must
// work again, on the same node or on its peer, and the node must have nothing left to wait for.
func TestPanicContract(t *testing.T) {
	natstest.Gate(t)
	for _, row := range panicRows {
		for _, successor := range []string{"same node", "peer"} {
			natstest.RunBubble(t, row.name+"/"+successor, func(t *testing.T, s *natstest.Server) {
				c := newPanicCell(t, s)
				got := c.run(row.call, c.a, func() { panic("boom") })
				if !strings.HasPrefix(fmt.Sprint(got), "boom") {
					t.Fatalf("the caller has recovered %v, want the panic", got)
				}

				time.Sleep(2 * time.Second) // so that a job is due again
				next := c.a
				if successor == "peer" {
					next = c.b
				}
				var called atomic.Bool
				if got := c.run(row.call, next, func() { called.Store(true) }); got != nil || !called.Load() {
					t.Fatalf("the next call has panicked with %v, and called back: %t; want no panic, and a callback", got, called.Load())
				}

				began := time.Now()
				if err := c.a.Drain(natstest.Within(t, time.Minute)); err != nil || time.Since(began) > time.Second {
					t.Errorf("Drain = %v after %v, want nil at once", err, time.Since(began))
				}
			})
		}
	}
}

// A panicCell is one cell of TestPanicContract.
type panicCell struct {
	t    *testing.T
	a, b *fabric.Node
	cfg  fabric.Config // for a further node
	gate *fence.Gate
}

// A panicCall is one call of a public function, on node. Its callback calls f.
type panicCall struct {
	*panicCell
	ctx        context.Context
	node, peer *fabric.Node
	f          func()
	caller     uint64 // the goroutine
}

func newPanicCell(t *testing.T, s *natstest.Server) *panicCell {
	nodes := &outageCell{t: t}
	return &panicCell{
		t:   t,
		b:   natstest.Must(nodes.join(t.Context(), nodes.config("b", s.Link())))(t),
		a:   natstest.Must(nodes.join(t.Context(), nodes.config("a", s.Link())))(t),
		cfg: nodes.config("c", s.Link()),
	}
}

// run makes a call, and returns what it has panicked with. If f returns, the context of the call
// ends a moment later.
func (c *panicCell) run(call func(*panicCall), node *fabric.Node, f func()) (recovered any) {
	ctx, cancel := context.WithCancel(c.t.Context())
	defer cancel()
	p := &panicCall{panicCell: c, ctx: ctx, node: node, peer: c.b}
	if node == c.b {
		p.peer = c.a
	}
	p.f = func() {
		f()
		time.AfterFunc(500*time.Millisecond, cancel)
	}

	// The limit is far below the lease, whose end would free whatever the panic has left behind.
	return natstest.AwaitWithin(c.t, 5*time.Second, "the end of the call", natstest.Go(func() (recovered any) {
		defer func() { recovered = recover() }()
		p.caller = inside.Goroutine()
		call(p)
		return nil
	}))
}

func (p *panicCall) work(context.Context) error { p.f(); return nil }

func (p *panicCall) job(context.Context, *election.Term) error { p.f(); return nil }

// inCaller calls f, unless it runs in a goroutine of the library, where nobody can recover.
func (p *panicCall) inCaller() {
	if inside.Goroutine() == p.caller {
		p.f()
	}
}

func (p *panicCall) firstChange(balance.Share) { p.inCaller() }

// handler is slow, so that each worker has taken a message before the panic cancels it.
func (p *panicCall) handler(context.Context, *fabric.Message) ([]byte, error) {
	time.Sleep(10 * time.Millisecond)
	p.inCaller()
	return nil, nil
}

// soon runs send n times at once, when the call has started. No sender may be left to time out.
func (p *panicCall) soon(n int, send func(context.Context) error) *panicCall {
	ctx := natstest.Within(p.t, 2*time.Second)
	for range n {
		result := natstest.Go(func() error {
			time.Sleep(200 * time.Millisecond)
			return send(ctx)
		})
		p.t.Cleanup(func() {
			if err := <-result; errors.Is(err, context.DeadlineExceeded) {
				p.t.Errorf("the sender got %v, want a reply", err)
			}
		})
	}
	return p
}

func (p *panicCall) request(ctx context.Context) error {
	return errorOf(p.peer.Request(ctx, p.node.PID(), nil))
}

// join makes the node a member of a strict group, until the context of the call ends.
func (p *panicCall) join(cfg balance.Config) *balance.Group {
	cfg.Group, cfg.Partitions, cfg.Mode = "work", 1, balance.StrictIndex
	cfg.OnRevoke = func(context.Context, []int) {}
	g := must(balance.Join(p.ctx, p.node, cfg))
	context.AfterFunc(p.ctx, func() { g.Leave(context.WithoutCancel(p.ctx)) })
	return g
}

// rangeOver calls f in the body of a loop over seq.
func rangeOver[T any](p *panicCall, seq iter.Seq2[T, error]) {
	for range seq {
		p.f()
		return
	}
}

// A panickySchedule is due every second. Its Next calls f while the election is in the given state.
type panickySchedule struct {
	p     *panicCall
	e     *election.Election
	state election.State
}

func (s panickySchedule) String() string { return "every second" }

func (s panickySchedule) Next(t time.Time) time.Time {
	if s.e.State() == s.state {
		s.p.inCaller()
	}
	return t.Truncate(time.Second).Add(time.Second)
}

func eachWithPanickySchedule(state election.State) func(*panicCall) {
	return func(p *panicCall) {
		e := workElection(p.node)
		e.Each(p.ctx, panickySchedule{p, e, state}, func(context.Context, *election.Term, time.Time) error { return nil })
	}
}

func oneKey(*fabric.Message) string { return "k" }

// panicRows has the public functions and fields through which a caller's goroutine runs its own code.
var panicRows = []struct {
	name string
	call func(*panicCall)
}{
	{"fabric.Config.Login", func(p *panicCall) {
		cfg := p.cfg
		cfg.Login = func(cfg fabric.Config) (fabric.Config, error) { p.f(); return cfg, nil }
		must(fabric.Join(p.ctx, cfg)).Leave(p.ctx)
	}},
	{"fabric.Node.Handle", func(p *panicCall) { p.soon(1, p.request).node.Handle(p.ctx, 1, p.handler) }},
	{"fabric.Node.Handle with workers", func(p *panicCall) { p.soon(3, p.request).node.Handle(p.ctx, 3, p.handler) }},
	{"fabric.Node.HandleByKey", func(p *panicCall) { p.soon(1, p.request).node.HandleByKey(p.ctx, 1, oneKey, p.handler) }},
	{"fabric.Node.HandleByKey with a backlog", func(p *panicCall) {
		// Each of the two workers takes a key. The one that returns queues the rest behind the other.
		var keys atomic.Int64
		key := func(*fabric.Message) string {
			if keys.Add(1) <= 2 && inside.Goroutine() != p.caller {
				return "other"
			}
			return "caller's"
		}
		p.soon(5, p.request).node.HandleByKey(p.ctx, 2, key, func(ctx context.Context, m *fabric.Message) ([]byte, error) {
			if inside.Goroutine() == p.caller {
				time.Sleep(100 * time.Millisecond)
			}
			return p.handler(ctx, m)
		})
	}},
	{"fabric.Node.HandleByKey in key", func(p *panicCall) {
		p.soon(1, p.request).node.HandleByKey(p.ctx, 1, func(*fabric.Message) string { p.f(); return "" }, answerAfter(0))
	}},
	{"fabric.Node.Serve", func(p *panicCall) {
		p.soon(3, func(ctx context.Context) error { return errorOf(p.peer.Anycast(ctx, "greet", nil)) })
		p.node.Serve(p.ctx, "greet", 3, p.handler)
	}},
	{"fabric.Node.HandleTopic", func(p *panicCall) {
		p.soon(3, func(ctx context.Context) error { return p.peer.Publish(ctx, "news", nil) })
		p.node.HandleTopic(p.ctx, "news", 3, p.handler)
	}},
	{"fabric.Node.Messages", func(p *panicCall) {
		p.soon(1, func(ctx context.Context) error { return p.peer.Send(ctx, p.node.PID(), nil) })
		rangeOver(p, p.node.Messages(p.ctx))
	}},
	{"fabric.Node.Gather", func(p *panicCall) {
		go p.peer.Handle(p.ctx, 1, answerAfter(0))
		rangeOver(p, p.node.Gather(p.ctx, fabric.Query{}, nil))
	}},
	{"fabric.Node.Changes", func(p *panicCall) { rangeOver(p, p.node.Changes(p.ctx)) }},
	{"fabric.Node.Events", func(p *panicCall) { rangeOver(p, p.node.Events(natstest.Within(p.t, time.Second))) }},
	{"fabric.Node.Tap", func(p *panicCall) {
		p.soon(1, func(ctx context.Context) error { return p.peer.Publish(ctx, "news", nil) })
		rangeOver(p, p.node.Tap(p.ctx))
	}},
	{"fabric.Node.DeadLetters", func(p *panicCall) { // there are none, so it yields an error
		ended, cancel := context.WithCancel(p.ctx)
		cancel()
		rangeOver(p, p.node.DeadLetters(ended))
	}},

	{"election.Election.Lead", func(p *panicCall) { runLead(p.ctx, p.node, p.work) }},
	{"election.Election.Leaders", func(p *panicCall) { rangeOver(p, workElection(p.node).Leaders(p.ctx)) }},
	{"election.Election.Once", func(p *panicCall) { workElection(p.node).Once(p.ctx, time.Second, p.job) }},
	{"election.Election.OnceAt", func(p *panicCall) { workElection(p.node).OnceAt(p.ctx, time.Now(), time.Second, p.job) }},
	{"election.Election.RunNow", func(p *panicCall) { workElection(p.node).RunNow(p.ctx, p.job) }},
	{"election.Election.Each", func(p *panicCall) {
		workElection(p.node).Each(p.ctx, election.Every(time.Second), func(context.Context, *election.Term, time.Time) error { p.f(); return nil })
	}},
	{"election.Election.EachPeriod", func(p *panicCall) {
		workElection(p.node).EachPeriod(p.ctx, election.Every(time.Second), func(context.Context, *election.Term, time.Time, time.Time) error { p.f(); return nil })
	}},
	{"election.Election.Each in the schedule of a candidate", eachWithPanickySchedule(election.Candidate)},
	{"election.Election.Each in the schedule of a leader", eachWithPanickySchedule(election.Leading)},
	{"election.Step", func(p *panicCall) {
		workElection(p.node).RunNow(p.ctx, func(ctx context.Context, term *election.Term) error {
			return errorOf(election.Step(ctx, term, "one", func(context.Context) (int, error) { p.f(); return 1, nil }))
		})
	}},
	{"election/fence.Gate.Do", func(p *panicCall) {
		if p.gate == nil {
			p.gate = must(fence.Open(filepath.Join(p.t.TempDir(), "gate")))
			p.t.Cleanup(func() { p.gate.Close() })
		}
		p.gate.Do(p.ctx, p.gate.Highest()+1, func() error { p.f(); return nil })
	}},

	{"lock.Locker.Do", func(p *panicCall) { runDo(p.ctx, p.node, p.work) }},

	{"balance.Config.OnAssign", func(p *panicCall) {
		cfg := balance.Config{Group: "work", Mode: balance.Overlap, OnAssign: func(context.Context, []int) { p.inCaller() }}
		must(balance.Join(p.ctx, p.node, cfg)).Leave(p.ctx)
	}},
	{"balance.Config.OnChange", func(p *panicCall) { p.join(balance.Config{OnChange: p.firstChange}) }},
	{"balance.Config.OnChange of Observe", func(p *panicCall) {
		must(balance.Observe(p.ctx, p.node, balance.Config{Group: "work", OnChange: p.firstChange})).Leave(p.ctx)
	}},
	{"balance.Config.OnChange of Static", func(p *panicCall) {
		must(balance.Static(p.ctx, 0, 1, 1, balance.Config{OnChange: p.firstChange})).Leave(p.ctx)
	}},
	{"balance.Run", func(p *panicCall) { runTasks(p.ctx, p.node, p.work) }},
	{"balance.RunStatic", func(p *panicCall) {
		balance.RunStatic(p.ctx, 0, 1, 1, balance.Config{}, func(context.Context, *balance.Task) error { p.f(); return nil })
	}},
	{"balance.Evict", func(p *panicCall) {
		p.join(balance.Config{})
		balance.Evict(p.ctx, p.node, "work", p.node.PID(), func(int) { p.f() })
	}},
	{"balance.Group.Drain", func(p *panicCall) { p.join(balance.Config{}).Drain(p.ctx, func(int) { p.f() }) }},
	{"balance.Group.Changes", func(p *panicCall) { rangeOver(p, p.join(balance.Config{}).Changes(p.ctx)) }},
	{"balance.Group.Shares", func(p *panicCall) { rangeOver(p, p.join(balance.Config{}).Shares(p.ctx)) }},

	{"status.Watch", func(p *panicCall) { rangeOver(p, status.Watch(p.ctx, status.Config{Node: p.node})) }},
	{"status.History", func(p *panicCall) {
		natstest.Check(p.t, runLead(p.ctx, p.node, noWork)) // so that there is an event
		time.Sleep(time.Second)
		rangeOver(p, status.History(p.ctx, time.Time{}, status.Config{Node: p.node}))
	}},
}

// panicExemptions are the functions, fields or packages that need no row.
var panicExemptions = map[string]string{
	"embedded":                      "it is the server",
	"fabric/classic":                "its callbacks run in goroutines of the library",
	"fabric/fabrictest":             "a panic fails the test",
	"fabric/middleware":             "it runs inside the handler of a node",
	"fabric/otelfabric":             "it runs inside the handler of a node",
	"fabric/typed":                  "it runs inside the handler of a node",
	"fabric.Config.OnUndeliverable": "it runs in a goroutine of the library",
	"balance.Config.OnRevoke":       "it runs in a goroutine of the library",
	"balance.Config.OnRequest":      "it runs in a goroutine of the library",
	"consume.Consumer.HandleState":  "its handler runs in goroutines of the library",
	"consume.Consumer.Handle":       "its handler runs in goroutines of the library",
	"consume.Config.OnSkip":         "it runs in a goroutine of the library",
	"status/prom.Mail":              "it holds nothing",
	"status/probe.Process.Ready":    "it holds nothing",

	"status/web.Config.CompleteAdvice": "it holds nothing",
}

func TestPanicContractIsComplete(t *testing.T) {
	natstest.Gate(t)
	var rows []string
	for _, row := range panicRows {
		rows = append(rows, row.name)
	}

	isCallback := func(typ string) bool {
		return strings.Contains(typ, "func(") || strings.HasSuffix(typ, ".Handler") || typ == "election.Schedule"
	}
	checkTableIsComplete(t, publicFuncs(t), "panicRows", rows, panicExemptions, func(f publicFunc) bool {
		iterates := f.takesContext() && len(f.results) == 1 && strings.HasPrefix(f.results[0], "iter.")
		return f.isField || iterates || slices.ContainsFunc(f.params, isCallback)
	})
}

// A job may recover from the panic of one step, and continue.
func TestStepEndsWithItsPanic(t *testing.T) {
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		c := newOutageCell(t, s, nil)
		ctx, term := t.Context(), c.job()
		natstest.Check(t, term.Note(ctx, "of the job"))
		func() {
			defer func() { recover() }()
			election.Step(ctx, term, "one", func(context.Context) (int, error) { panic("boom") })
		}()

		var got string
		if err := term.Last(ctx, &got); err != nil || got != "of the job" {
			t.Errorf("Last = %q, %v; want the checkpoint of the job", got, err)
		}
	})
}
