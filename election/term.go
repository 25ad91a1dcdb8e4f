package election

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"time"

	"github.com/natsfabric/natsfabric/internal/lease"
)

// A Term is one unbroken stretch of leadership.
type Term struct {
	e       *Election
	grant   *lease.Grant
	ctx     context.Context
	cancel  context.CancelCauseFunc
	queue   *candidateQueue
	leadCtx context.Context // of the call of Lead that has the term, or nil

	mu                sync.Mutex // guards the fields below
	handoverRequested bool       // another process wants the term to end
	successor         string     // the process to hand over to; empty: any
	run               Run        // of the job that the term does

	steps *stepTracker // through the steps of that run; only the job's goroutine uses it
}

func newTerm(e *Election, router *signalRouter, g *lease.Grant) *Term {
	t := &Term{e: e, grant: g}
	t.ctx, t.cancel = context.WithCancelCause(context.WithoutCancel(g.Context()))
	ended := e.host.Session.Enter() // for Leave, which returns when all contexts have ended
	context.AfterFunc(g.Context(), func() {
		cause := context.Cause(g.Context())
		if errors.Is(cause, lease.ErrReleased) || errors.Is(cause, lease.ErrLeft) {
			t.cancel(ErrResigned)
			ended()
			return
		}
		t.cancel(fmt.Errorf("%w: %w", ErrLost, cause))
		ended() // a Logger may take its time
		e.cfg.Logger.Warn("term lost", "election", e.cfg.Name, "pid", e.node.PID(), "term", g.Term, "err", cause)
	})
	t.queue = router.openQueue(t)
	context.AfterFunc(g.Context(), func() { router.closeQueue(t.queue) })
	return t
}

// requestHandover ends the term's context because another process is to lead: the process named to, or any if to
// is empty. The claim stays ours until Resign.
func (t *Term) requestHandover(to string) {
	t.mu.Lock()
	first := !t.handoverRequested && t.ctx.Err() == nil
	if first {
		t.handoverRequested, t.successor = true, to
	}
	t.mu.Unlock()
	if first {
		t.cancel(ErrHandOver)
		t.e.cfg.Logger.Info("asked to hand over", "election", t.e.cfg.Name, "pid", t.e.node.PID(), "term", t.Number(), "to", to)
	}
}

// handoverRequest reports whether another process asked for the end of the term, and who is to lead next.
func (t *Term) handoverRequest() (asked bool, to string) {
	t.mu.Lock()
	defer t.mu.Unlock()
	return t.handoverRequested, t.successor
}

// Context returns the term's context. Do the leader's work under it. The context ends at least
// Config.Grace before another process can take the claim. With Config.HoldOnSuspend it ends only
// when another process is known to be able to take the claim: before each effect that must not
// happen while the term is suspended, ask Valid.
//
// The cause of its end wraps [ErrLost], or is [ErrResigned] or [ErrHandOver]. If another process
// asked for the end, the cause is ErrHandOver, and the claim stays with this process until it calls
// Resign or its lease runs out.
func (t *Term) Context() context.Context { return t.ctx }

// Valid reports whether the term holds at this moment, by the clock: after the machine has slept,
// it is false even if no timer has fired yet. It promises nothing about the next moment: fence what
// must not be done twice.
func (t *Term) Valid() bool { return t.ctx.Err() == nil && t.grant.Valid() }

// Confirm asks the bucket whether the term holds. It returns nil if the term held at some moment
// since the call began: the bucket has stored a renewal of the lease that was sent after the call
// began. Otherwise the error wraps the cause of the term's end, or ctx's cause. Confirm costs one
// write, which all terms of the node share. Valid is as safe and costs nothing. Use Confirm if you
// must know that no later leader has led before now.
func (t *Term) Confirm(ctx context.Context) error {
	err := t.grant.Confirm(ctx)
	if err == nil && t.ctx.Err() == nil {
		return nil
	}
	if t.ctx.Err() == nil && t.grant.Context().Err() != nil {
		<-t.ctx.Done() // about to end, with the public cause
	}
	if t.ctx.Err() != nil {
		err = context.Cause(t.ctx)
	}
	return fmt.Errorf("election %s: confirm: %w", t.e.cfg.Name, err)
}

// Number counts the terms of the election: 1, 2, 3... It begins at 1 again in a new bucket, and after somebody has
// removed the election with fabric-node repair --forget.
func (t *Term) Number() uint64 { return t.grant.Term }

// Token is the fencing token: the revision at which the claim was taken, larger
// than that of every earlier term.
func (t *Term) Token() uint64 { return t.grant.Token }

// Resign ends the term and gives the claim back. Stop the leader's work before you call it. If
// another process asked for the claim, that process may take it first. When Resign returns nil,
// another process may lead. If ctx ends first, the claim is given back in the background. ctx may be
// the term's own context, or one made from it: then Resign still has a lease, or 3 s if that is
// longer, but never goes beyond the deadline of ctx. Resign is harmless after the term has ended.
func (t *Term) Resign(ctx context.Context) error {
	ctx, cancel := t.outlivingContext(ctx)
	defer cancel()
	_, to := t.handoverRequest()
	err := t.grant.HandOver(ctx, to)
	t.cancel(ErrResigned)
	if err != nil {
		return fmt.Errorf("election %s: resign: %w", t.e.cfg.Name, err)
	}
	return nil
}

// outlivingContext returns ctx for a call that ends the term. Programs also make such a call with the context
// of their work, which then ends in the middle of the call. So if ctx ends with the term, the
// returned context lasts a little longer, but not beyond the deadline of ctx.
func (t *Term) outlivingContext(ctx context.Context) (context.Context, context.CancelFunc) {
	longer, cancel := context.WithCancelCause(context.WithoutCancel(ctx))
	stop := context.AfterFunc(ctx, func() {
		cause := context.Cause(ctx)
		if t.ctx.Err() == nil || !errors.Is(cause, context.Cause(t.ctx)) {
			cancel(cause)
			return
		}
		rest := max(t.e.node.Lease(), takeoverTimeout)
		if end, ok := ctx.Deadline(); ok {
			rest = min(rest, time.Until(end))
		}
		timer := time.AfterFunc(rest, func() { cancel(cause) })
		context.AfterFunc(longer, func() { timer.Stop() })
	})
	return longer, func() { stop(); cancel(nil) }
}
