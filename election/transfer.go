package election

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"time"

	"github.com/nats-io/nuid"

	"github.com/natsfabric/natsfabric/fabric"
)

const (
	// candidateReplyTimeout is how long a candidate that is not in the queue has to say that it stands.
	candidateReplyTimeout = time.Second
	// takeoverTimeout is how long the next leader has to come: one second for the process that the claim was
	// given to, one for the other candidates, and one until the new leader is known.
	takeoverTimeout = 3 * time.Second
)

// Transfer ends the term and hands over to the process named to or, if to is empty, to the
// candidate that comes first. Stop the leader's work before you call it. Transfer returns the next
// leader. If the term is suspended, Transfer waits until it has resumed, and then hands over.
//
// If the given process does not stand for election, the term goes on and the error wraps
// [ErrNoCandidate]. If it does not take over within a second and another leads, the error wraps
// [ErrNotTaken]. If ctx ends first, Valid says whether the term has ended; a hand-over that has
// begun goes on. As for Resign, ctx may be the term's own context.
func (t *Term) Transfer(ctx context.Context, to fabric.PID) (Leader, error) {
	ctx, cancel := t.outlivingContext(ctx)
	defer cancel()
	l, err := t.transfer(ctx, string(to))
	if err != nil {
		return l, fmt.Errorf("election %s: transfer to %q: %w", t.e.cfg.Name, to, err)
	}
	return l, nil
}

func (t *Term) transfer(ctx context.Context, to string) (Leader, error) {
	next, err := t.queue.findSuccessor(ctx, to)
	if err != nil {
		return Leader{}, err
	}
	if t.e.cfg.HoldOnSuspend && !t.Valid() {
		if err := t.grant.Confirm(ctx); err != nil && t.ctx.Err() == nil {
			return Leader{}, err
		}
	}
	if !t.Valid() && t.ctx.Err() == nil {
		return Leader{}, ErrLost // the term is about to be lost
	}
	if t.ctx.Err() != nil {
		return Leader{}, context.Cause(t.ctx)
	}
	t.cancel(ErrHandOver)
	if err := t.grant.HandOver(ctx, next); err != nil {
		return Leader{}, err
	}
	l, err := t.e.awaitNextLeader(ctx, t.Token())
	if err == nil && to != "" && l.PID != fabric.PID(to) {
		err = fmt.Errorf("%w: %s leads", ErrNotTaken, l.PID)
	}
	return l, err
}

// findSuccessor returns the candidate to hand over to. If to is not in the queue, call asks that process
// whether it stands.
func (q *candidateQueue) findSuccessor(ctx context.Context, to string) (string, error) {
	if to == "" {
		if first, ok := q.first(); ok {
			return first, nil
		}
		return "", ErrNoCandidate
	}
	deadline := time.NewTimer(candidateReplyTimeout)
	defer deadline.Stop()
	tick := time.NewTicker(5 * time.Millisecond)
	defer tick.Stop()
	if !q.has(to) {
		q.router.send(to, controlMsg{Op: opCall, Name: q.term.e.cfg.Name})
	}
	for !q.has(to) {
		select {
		case <-ctx.Done():
			return "", context.Cause(ctx)
		case <-deadline.C:
			return "", ErrNoCandidate
		case <-tick.C:
		}
	}
	return to, nil
}

// awaitNextLeader waits until a term later than token begins, and returns it.
func (e *Election) awaitNextLeader(ctx context.Context, token uint64) (Leader, error) {
	for l, err := range e.Leaders(ctx) {
		if err != nil || l.Token > token {
			return l, err
		}
	}
	return Leader{}, context.Cause(ctx)
}

// AskTransfer asks the leader, whichever process it is, to hand over to the process named to or, if
// to is empty, to the candidate that comes first. AskTransfer returns the next leader. The old
// leader's work stops before that: its term's context ends with [ErrHandOver].
//
// Nodes of [fabric.RoleCandidate] or more may ask, and passive ones, too. Others get
// [fabric.ErrNotCandidate]. If the given process does not stand for election, or nobody does, the
// term goes on and the error wraps [ErrNoCandidate]. If nobody leads, it wraps [ErrNoLeader]. If
// the given process does not take over within a second and another leads, it wraps [ErrNotTaken].
//
// A function that Lead has called uses [Term.Transfer] instead. AskTransfer would end the term, and
// then wait for that function to return. So nobody would lead until ctx ends, which is at once if ctx
// is the function's own context, and perhaps never with another one.
func (e *Election) AskTransfer(ctx context.Context, to fabric.PID) (Leader, error) {
	now, err := e.Leader(ctx)
	if err != nil || now.PID == to {
		return now, err
	}
	l, err := e.requestStepDown(ctx, now, controlMsg{Op: opHandOver, To: string(to)}, func(l Leader) bool { return l.Token > now.Token })
	if err == nil && to != "" && l.PID != to {
		err = fmt.Errorf("%w: %s leads", ErrNotTaken, l.PID)
	}
	if err != nil {
		return l, fmt.Errorf("election %s: ask for a transfer to %q: %w", e.cfg.Name, to, err)
	}
	return l, nil
}

// AskResign asks the leader, whichever process it is, to resign. It waits for the end of the
// leader's term, and returns that term. The leader's work stops before that: its term's context
// ends with [ErrHandOver]. If the leader uses Lead, it campaigns again after a second. If nobody
// leads, the error wraps [ErrNoLeader]. The nodes that may ask are those of [Election.AskTransfer].
// A function that Lead has called uses [Term.Resign] instead, for the reason given there.
func (e *Election) AskResign(ctx context.Context) (Leader, error) {
	now, err := e.Leader(ctx)
	if err != nil {
		return now, err
	}
	_, err = e.requestStepDown(ctx, now, controlMsg{Op: opResign}, now.endedBefore)
	if err != nil {
		return now, fmt.Errorf("election %s: ask the leader to resign: %w", e.cfg.Name, err)
	}
	return now, nil
}

// endedBefore reports whether l's term has ended, if next is reported as the leader. At first, next may be
// a leader from before l, which proves nothing about l.
func (l Leader) endedBefore(next Leader) bool { return next.PID == "" || next.Token > l.Token }

// requestStepDown sends m to the leader, again and again, until done accepts the reported leader, or until
// the leader has refused for callFor. A leader that has handed over refuses with [ErrNoLeader]
// until the next leader is known, so demand accepts that refusal only after comeFor.
func (e *Election) requestStepDown(ctx context.Context, now Leader, m controlMsg, done func(Leader) bool) (Leader, error) {
	if e.host.Session.OwnOnly() { // its permissions do not reach the candidates
		return Leader{}, fabric.ErrNotCandidate
	}
	router, err := routerOf(e.node, e.host)
	if err != nil {
		return Leader{}, e.publicError(err)
	}
	m.Name, m.Token, m.ID = e.cfg.Name, now.Token, nuid.Next()
	refused, forget := router.registerRequest(m.ID)
	defer forget()

	type outcome struct {
		leader Leader
		err    error
	}
	result := make(chan outcome, 1) // capacity 1: the goroutine can end even if nobody reads
	ctx, cancel := context.WithCancel(ctx)
	var wg sync.WaitGroup
	defer wg.Wait()
	defer cancel()
	wg.Go(func() {
		for l, err := range e.Leaders(ctx) {
			if err != nil || done(l) {
				result <- outcome{l, err}
				return
			}
		}
	})
	again := time.NewTicker(candidateReplyTimeout / 20)
	defer again.Stop()
	var since time.Time // the first of the refusals in a row; zero: none
	for {
		router.sendToLeader(string(now.PID), m)
		select {
		case out := <-result:
			return out.leader, out.err
		case reason := <-refused: // the leader calls the candidate, and may agree next time
			if since.IsZero() {
				since = time.Now()
			}
			limit := candidateReplyTimeout
			if errors.Is(reason, ErrNoLeader) {
				limit = takeoverTimeout
			}
			if time.Since(since) > limit {
				return Leader{}, reason
			}
			<-again.C
		case <-again.C: // the leader has agreed, or is far away
			since = time.Time{}
			if err := e.host.SignalDenied(routerSignalKind(string(now.PID))); err != nil {
				return Leader{}, err
			}
		}
	}
}
