package contract

import (
	"context"
	"errors"
	"io"
	"sync/atomic"
	"testing"
	"time"

	"github.com/natsfabric/natsfabric/election"
	"github.com/natsfabric/natsfabric/fabric"
	"github.com/natsfabric/natsfabric/internal/natstest"
	"github.com/natsfabric/natsfabric/lock"
	"github.com/natsfabric/natsfabric/status"
)

func answerAfter(delay time.Duration) func(context.Context, *fabric.Message) ([]byte, error) {
	return func(context.Context, *fabric.Message) ([]byte, error) { time.Sleep(delay); return nil, nil }
}

// checkMayUseNode lets the work send and take locks after stop has asked it to finish.
func (c *callbackCell) checkMayUseNode(stop func(context.Context) error) {
	c.pending.Go(func() { c.b.Handle(c.t.Context(), 1, answerAfter(0)) })
	busy := natstest.Must(workLocker(c.b).Acquire(c.t.Context(), "inner"))(c.t)
	stopped := c.stopNode(stop, 10*time.Second)
	<-c.ctx.Done()
	time.AfterFunc(time.Second, func() { busy.Release(c.t.Context()) })

	held := fabric.Held(c.ctx)
	natstest.Check(c.t, workLocker(c.a).Do(held, "inner", func(ctx context.Context, _ *lock.Lock) error {
		time.Sleep(time.Second)
		_, err := c.a.Request(ctx, "b", nil)
		return err
	}))
	forgotten := natstest.Must(natstest.Must(lock.New(c.a, lock.Config{}))(c.t).Acquire(held, "forgotten"))(c.t)
	time.Sleep(time.Second)
	if !forgotten.Valid() {
		c.t.Errorf("a lock from Acquire has ended with %v, want it held", context.Cause(forgotten.Context()))
	}

	foreign := natstest.Must(workLocker(c.b).Acquire(c.t.Context(), "foreign"))(c.t)
	defer foreign.Release(c.t.Context())
	for _, ctx := range []context.Context{c.t.Context(), foreign.Context()} {
		if _, err := workLocker(c.a).Acquire(ctx, "other"); !errors.Is(err, fabric.ErrClosed) {
			c.t.Errorf("Acquire outside the node's work: %v, want ErrClosed", err)
		}
	}
	c.finish(nil)
	natstest.Check(c.t, natstest.AwaitWithin(c.t, time.Second, "the shutdown", stopped))
}

// newNodePair returns a cell that has its nodes, but no work.
func newNodePair(t *testing.T, s *natstest.Server) *callbackCell {
	c := &callbackCell{t: t, server: s, link: s.Link()}
	t.Cleanup(c.pending.Wait)
	c.b = c.join("b", s.Link(), nil)
	c.a = c.join("a", c.link, nil)
	return c
}

func TestDrainEndsWhileLeaderKeepsSending(t *testing.T) {
	natstest.Medium(t)
	for name, send := range map[string]func(context.Context, *fabric.Node){
		"requests":           func(ctx context.Context, n *fabric.Node) { n.Request(ctx, "b", nil) },
		"messages to itself": func(ctx context.Context, n *fabric.Node) { n.Send(ctx, "a", nil) },
		"locks": func(ctx context.Context, n *fabric.Node) {
			workLocker(n).Do(ctx, time.Now().String(), func(context.Context, *lock.Lock) error { time.Sleep(time.Second); return nil })
		},
		"streams": func(ctx context.Context, n *fabric.Node) {
			if s, err := n.OpenStream(ctx, "b", "", -1); err == nil {
				time.Sleep(time.Second)
				s.Close()
			}
		},
	} {
		natstest.RunBubble(t, name, func(t *testing.T, s *natstest.Server) {
			c := newNodePair(t, s)
			c.pending.Go(func() { c.a.Handle(t.Context(), 8, answerAfter(time.Second)) })
			c.pending.Go(func() { c.b.Handle(t.Context(), 8, answerAfter(time.Second)) })
			c.pending.Go(func() {
				for in, err := c.b.AcceptStream(t.Context()); err == nil; in, err = c.b.AcceptStream(t.Context()) {
					io.Copy(io.Discard, in)
					in.Close()
				}
			})
			c.pending.Go(func() {
				runLead(t.Context(), c.a, func(ctx context.Context) error {
					for ctx.Err() == nil { // the calls overlap
						c.pending.Go(func() { send(fabric.Held(ctx), c.a) })
						time.Sleep(700 * time.Millisecond)
					}
					time.Sleep(time.Second)
					return nil
				})
			})
			time.Sleep(time.Second)
			natstest.Check(t, c.a.Drain(natstest.Within(t, 10*time.Second)))
		})
	}
}

func TestDrainFlushesLastSendsOfWork(t *testing.T) {
	for name, outage := range map[string]time.Duration{"delivered": time.Second, "counted": time.Hour} {
		natstest.RunBubble(t, name, func(t *testing.T, s *natstest.Server) {
			c := newNodePair(t, s)
			link := s.Link()
			receiver := c.join("receiver", link, nil)
			c.pending.Go(func() {
				runLead(t.Context(), c.a, func(ctx context.Context) error {
					<-ctx.Done()
					link.Sever()
					time.AfterFunc(outage, link.Heal)
					return c.a.SendMsg(fabric.Held(ctx), &fabric.Message{To: "receiver", Mode: fabric.Reliable})
				})
			})
			time.Sleep(time.Second)

			err := c.a.Drain(natstest.Within(t, 5*time.Second))
			if name == "delivered" {
				natstest.Check(t, err)
				natstest.Must(receiver.Receive(natstest.Within(t, time.Second)))(t)
			} else if lost, ok := errors.AsType[*fabric.DrainError](err); !ok || lost.Unacknowledged+lost.Undeliverable != 1 {
				t.Errorf("Drain = %v, want an error that counts one message", err)
			}
		})
	}
}

// A job that sends without its own context is still refused. That is no failure of the job.
func TestJobRefusedByDrainIsResumed(t *testing.T) {
	for name, run := range map[string]func(context.Context, *fabric.Node, workFunc) error{"Once": runOnce, "Each": runEach} {
		natstest.RunBubble(t, name, func(t *testing.T, s *natstest.Server) {
			c := newNodePair(t, s)
			var starts atomic.Int64
			c.pending.Go(func() {
				run(t.Context(), c.a, func(context.Context) (err error) {
					for starts.Add(1); err == nil; time.Sleep(time.Second) {
						err = c.a.Send(t.Context(), "b", nil)
					}
					return err
				})
			})
			c.pending.Go(func() { runDo(t.Context(), c.a, func(ctx context.Context) error { <-ctx.Done(); return nil }) }) // prolongs the drain
			time.Sleep(6 * time.Second)
			natstest.Check(t, c.a.Drain(natstest.Within(t, 7*time.Second))) // it ends before Each is due again

			runs := natstest.Must(workElection(c.b).Runs(t.Context()))(t)
			if len(runs) != 1 || runs[0].Result() != "interrupted" || starts.Load() != 1 {
				t.Fatalf("after %d starts, the runs are %+v, want one that was interrupted", starts.Load(), runs)
			}
			run(natstest.Within(t, time.Second), c.b, func(context.Context) error { return nil })
			if runs = natstest.Must(workElection(c.b).Runs(t.Context()))(t); len(runs) < 2 || !runs[1].Continues.Equal(runs[0].Began) {
				t.Errorf("the runs are %+v, want the first one resumed", runs)
			}
		})
	}
}

func TestScheduleIsLeftAfterOutage(t *testing.T) {
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		c := newNodePair(t, s)
		time.AfterFunc(time.Second, c.link.Sever)
		workElection(c.a).Each(natstest.Within(t, 2*time.Second), election.Every(time.Hour), func(context.Context, *election.Term, time.Time) error { return nil })
		c.link.Heal()
		time.Sleep(10 * time.Second)

		if jobs := natstest.Must(status.Read(t.Context(), status.Config{Node: c.b}))(t).Jobs; len(jobs) != 1 || len(jobs[0].Hosts) != 0 {
			t.Errorf("the jobs are %+v, want one without hosts", jobs)
		}
	})
}
