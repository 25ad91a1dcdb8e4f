package fabric_test

import (
	"cmp"
	"context"
	"iter"
	"runtime"
	"sync/atomic"
	"testing"
	"time"

	"github.com/natsfabric/natsfabric/election"
	"github.com/natsfabric/natsfabric/fabric"
	"github.com/natsfabric/natsfabric/internal/natstest"
	"github.com/natsfabric/natsfabric/lock"
)

// loopOverMessages is the receiver of the README.
func loopOverMessages(ctx context.Context, n *fabric.Node, body func(*fabric.Message)) {
	for m, err := range n.Messages(ctx) {
		if err != nil {
			return
		}
		body(m)
	}
}

// A loopProgram is a process that receives with a loop over Messages.
type loopProgram struct {
	t        *testing.T
	ctx      context.Context
	node     *fabric.Node
	finished atomic.Int32 // calls of work
}

func (p *loopProgram) loop(body func(*fabric.Message)) { loopOverMessages(p.ctx, p.node, body) }

// work takes a second.
func (p *loopProgram) work(*fabric.Message) {
	time.Sleep(time.Second)
	p.finished.Add(1)
}

// block keeps its message until the test ends.
func (p *loopProgram) block(*fabric.Message) { <-p.ctx.Done() }

// lead runs f as a leader, until the node leaves.
func (p *loopProgram) lead(f func(context.Context) error) {
	e, err := election.New(p.node, election.Config{Name: "tasks"})
	if err != nil {
		p.t.Error(err)
		return
	}
	e.Lead(p.ctx, func(ctx context.Context, _ *election.Term) error { return f(ctx) })
}

// A loopCase is a program that is drained 0.1 s after its start. Drain must return nil.
type loopCase struct {
	name          string
	messages      int // in the inbox at the start
	program       func(*loopProgram)
	finishTimeout time.Duration // 0 for the default
	drainTimeout  time.Duration // 0 for a minute

	wantFinished int32
	wantTook     time.Duration // rounded to seconds
	wantWarnings int
}

func (c loopCase) run(t *testing.T) {
	natstest.RunBubble(t, c.name, func(t *testing.T, s *natstest.Server) {
		captureWarnings, warnings := captureLines("loop over Messages")
		sender := join(t, s, "sender")
		node := join(t, s, "receiver", captureWarnings, func(cfg *fabric.Config) { cfg.FinishTimeout = c.finishTimeout })
		for range c.messages {
			mustSendMsg(t, t.Context(), sender, &fabric.Message{To: "receiver", Mode: fabric.Reliable})
		}
		mustFlush(t, t.Context(), sender)

		p := &loopProgram{t: t, ctx: t.Context(), node: node}
		go c.program(p)
		time.Sleep(100 * time.Millisecond)

		began := time.Now()
		err := node.Drain(within(t, cmp.Or(c.drainTimeout, time.Minute)))
		took := time.Since(began).Round(time.Second)

		if err != nil {
			t.Errorf("Drain = %v, want nil", err)
		}
		if got := p.finished.Load(); got != c.wantFinished {
			t.Errorf("%d messages were finished when Drain returned, want %d", got, c.wantFinished)
		}
		if took != c.wantTook {
			t.Errorf("Drain took %v, want %v", took, c.wantTook)
		}
		if got := warnings(); len(got) != c.wantWarnings {
			t.Errorf("the warnings are %q, want %d", got, c.wantWarnings)
		}
		time.Sleep(2 * time.Second) // the bubble must outlast the work that Drain has left
	})
}

func TestDrainWaitsForLoop(t *testing.T) {
	natstest.Medium(t)
	for _, c := range []loopCase{{
		name:     "it has one message",
		messages: 1, wantFinished: 1, wantTook: time.Second,
		program: func(p *loopProgram) { p.loop(p.work) },
	}, {
		name:     "its backlog outlasts FinishTimeout",
		messages: 8, wantFinished: 8, wantTook: 8 * time.Second,
		program: func(p *loopProgram) { p.loop(p.work) },
	}, {
		name:     "an idle Handle shares its inbox",
		messages: 1, wantFinished: 1, wantTook: time.Second,
		program: func(p *loopProgram) {
			time.AfterFunc(50*time.Millisecond, func() { p.node.Handle(p.ctx, 4, accept) })
			p.loop(p.work)
		},
	}, {
		name:     "its context is canceled during the last message",
		messages: 1, wantFinished: 1, wantTook: time.Second,
		program: func(p *loopProgram) {
			ctx, cancel := context.WithCancel(p.ctx)
			time.AfterFunc(50*time.Millisecond, cancel)
			loopOverMessages(ctx, p.node, p.work)
		},
	}, {
		name:     "the last message takes a lock",
		messages: 1, wantFinished: 1, wantTook: 2 * time.Second,
		program: func(p *loopProgram) {
			locker, err := lock.New(p.node, lock.Config{})
			if err != nil {
				p.t.Error(err)
				return
			}
			p.loop(func(m *fabric.Message) {
				time.Sleep(time.Second)
				locker.Do(p.ctx, "order", func(context.Context, *lock.Lock) error {
					p.work(m)
					return nil
				})
			})
		},
	}, {
		name:         "a leader sends it a message while it stops",
		wantFinished: 1, wantTook: time.Second,
		program: func(p *loopProgram) {
			go p.loop(p.work)
			p.lead(func(ctx context.Context) error {
				<-ctx.Done()
				return p.node.SendMsg(fabric.Held(ctx), &fabric.Message{To: p.node.PID(), Mode: fabric.Reliable})
			})
		},
	}} {
		c.run(t)
	}
}

func TestDrainDeliversLargeReplyOfLoop(t *testing.T) {
	natstest.Medium(t)
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		const size = 5 << 20
		sender, node := join(t, s, "sender"), join(t, s, "receiver")
		go loopOverMessages(t.Context(), node, func(m *fabric.Message) {
			time.Sleep(time.Second)
			m.Reply(t.Context(), make([]byte, size))
		})

		limited := within(t, time.Minute)
		drained := natstest.Go(func() error {
			time.Sleep(100 * time.Millisecond)
			return node.Drain(limited)
		})
		reply, err := sender.Request(t.Context(), "receiver", nil)
		natstest.Check(t, <-drained)

		if err != nil {
			time.Sleep(time.Second) // the bubble must outlast the loop
			t.Fatalf("Request = %v, want a reply", err)
		}
		if got := len(reply.Data); got != size {
			t.Errorf("the reply has %d bytes, want %d", got, size)
		}
	})
}

// A loop that keeps its message may be idle, so it costs one FinishTimeout and a warning.
func TestDrainLimitsItsWaitForLoop(t *testing.T) {
	natstest.Medium(t)
	for _, c := range []loopCase{{
		name:     "its body blocks",
		messages: 1, wantTook: fabric.DefaultFinishTimeout, wantWarnings: 1,
		program: func(p *loopProgram) { p.loop(p.block) },
	}, {
		name:          "FinishTimeout is set",
		finishTimeout: 8 * time.Second,
		messages:      1, wantTook: 8 * time.Second, wantWarnings: 1,
		program: func(p *loopProgram) { p.loop(p.block) },
	}, {
		name:         "Drain has less than twice FinishTimeout",
		drainTimeout: 4 * time.Second,
		messages:     1, wantTook: 2 * time.Second, wantWarnings: 1,
		program: func(p *loopProgram) { p.loop(p.block) },
	}, {
		name:     "two loops block",
		messages: 2, wantTook: fabric.DefaultFinishTimeout, wantWarnings: 1,
		program: func(p *loopProgram) {
			go p.loop(p.block)
			p.loop(p.block)
		},
	}, {
		name:     "iter.Pull2 is neither called again nor stopped",
		messages: 1, wantTook: fabric.DefaultFinishTimeout, wantWarnings: 1,
		program: func(p *loopProgram) {
			next, stop := iter.Pull2(p.node.Messages(p.ctx))
			defer stop()
			m, _, _ := next()
			p.block(m)
		},
	}, {
		name:     "a leader's last message makes Drain repeat its steps",
		messages: 1, wantTook: fabric.DefaultFinishTimeout, wantWarnings: 1,
		program: func(p *loopProgram) {
			go p.loop(p.block)
			p.lead(func(ctx context.Context) error {
				<-ctx.Done()
				return p.node.Send(fabric.Held(ctx), "sender", nil)
			})
		},
	}} {
		c.run(t)
	}
}

func TestLoopDoesNotDelayDrain(t *testing.T) {
	natstest.Medium(t)
	for _, c := range []loopCase{{
		name:     "it waits for its next message",
		messages: 1,
		program:  func(p *loopProgram) { p.loop(func(*fabric.Message) {}) },
	}, {
		name:     "it has ended by break",
		messages: 1,
		program: func(p *loopProgram) {
			for range p.node.Messages(p.ctx) {
				break
			}
		},
	}, {
		name:     "it has ended by a recovered panic",
		messages: 1,
		program: func(p *loopProgram) {
			defer func() { _ = recover() }()
			p.loop(func(*fabric.Message) { panic("bad message") })
		},
	}, {
		name:     "it has ended by Goexit",
		messages: 1,
		program:  func(p *loopProgram) { p.loop(func(*fabric.Message) { runtime.Goexit() }) },
	}, {
		name:     "iter.Pull2 was stopped",
		messages: 1,
		program: func(p *loopProgram) {
			next, stop := iter.Pull2(p.node.Messages(p.ctx))
			defer stop()
			next()
		},
	}, {
		name:     "its body blocks on an error",
		messages: 1,
		program: func(p *loopProgram) {
			for m, err := range p.node.Messages(within(p.t, 50*time.Millisecond)) {
				if err != nil {
					p.block(m)
				}
			}
		},
	}, {
		name: "a leader keeps sending it requests",
		program: func(p *loopProgram) {
			go p.loop(func(m *fabric.Message) {
				time.Sleep(47*time.Millisecond + time.Microsecond) // never idle when Drain polls
				m.Reply(p.ctx, nil)
			})
			p.lead(func(ctx context.Context) error {
				for {
					if _, err := p.node.Request(ctx, p.node.PID(), nil); err != nil {
						return err
					}
				}
			})
		},
	}} {
		c.run(t)
	}
}

// While Drain waits for a loop, that loop may stop the node too.
func TestLoopStopsItsNodeDuringDrain(t *testing.T) {
	natstest.Medium(t)
	for _, c := range []loopCase{{
		name:     "its body calls Drain",
		messages: 1, wantFinished: 1, wantTook: time.Second,
		program: func(p *loopProgram) {
			p.loop(func(m *fabric.Message) {
				p.work(m)
				p.node.Drain(p.ctx)
			})
		},
	}, {
		name:     "its body calls Leave",
		messages: 1, wantFinished: 1, wantTook: time.Second,
		program: func(p *loopProgram) {
			p.loop(func(m *fabric.Message) {
				p.work(m)
				p.node.Leave(p.ctx)
			})
		},
	}, {
		name:     "Leave follows its end",
		messages: 1, wantFinished: 1, wantTook: time.Second,
		program: func(p *loopProgram) {
			defer p.node.Leave(p.ctx)
			ctx, cancel := context.WithCancel(p.ctx)
			loopOverMessages(ctx, p.node, func(m *fabric.Message) {
				time.Sleep(time.Millisecond) // end between two polls of Drain, so that Leave comes first
				p.work(m)
				cancel()
			})
		},
	}} {
		c.run(t)
	}
}

func TestDrainDoesNotWaitForLoopThatCallsIt(t *testing.T) {
	natstest.Medium(t)
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		sender, node := join(t, s, "sender"), join(t, s, "receiver")
		mustSend(t, t.Context(), sender, "receiver", []byte("quit"))

		began := time.Now()
		loopOverMessages(t.Context(), node, func(*fabric.Message) {
			natstest.Check(t, node.Drain(within(t, time.Minute)))
		})

		if took := time.Since(began); took >= time.Second {
			t.Errorf("Drain took %v, want less than a second", took)
		}
	})
}
