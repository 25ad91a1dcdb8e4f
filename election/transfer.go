package election

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"strings"
	"sync"
	"time"

	"github.com/nats-io/nuid"

	"github.com/natsfabric/natsfabric/fabric"
	"github.com/natsfabric/natsfabric/internal/coordination/outage"
)

const (
	// candidateReplyTimeout is how long a requested successor that is not in the queue has to register.
	candidateReplyTimeout = time.Second
	// takeoverTimeout is how long a handover may take: one second for the chosen successor, one for the
	// other candidates, and one until the new leader is known.
	takeoverTimeout = 3 * time.Second
)

// Transfer ends the term, hands over to the process named to, and returns the next leader. If to is empty,
// the first candidate in the queue takes over. Stop the leader's work before calling it. If the term is
// suspended, Transfer first waits until it has resumed.
//
// If the named process is not a candidate, the term continues and the error wraps [ErrNoCandidate].
// If the named process does not take over within a second and another process does, the error wraps
// [ErrNotTaken]. If ctx is done first, Valid tells whether the term has ended; a handover that has
// started continues. As with Resign, ctx may be the term's own context.
//
// A guest that has crashed while it waited still counts as a candidate, so a transfer to that guest
// ends the term.
func (t *Term) Transfer(ctx context.Context, to fabric.PID) (_ Leader, err error) {
	defer t.e.host.Outage.Begin(ctx, outage.PossibleEffect).Explain(&err)

	ctx, cancel := t.outlivingContext(ctx)
	defer cancel()
	l, err := t.transfer(ctx, strings.Clone(string(to))) // the logger may keep it
	if err != nil {
		return l, fmt.Errorf("election %s: %s: %w", t.e.cfg.Name, describeTransfer(to), err)
	}
	return l, nil
}

// describeTransfer names a transfer in an error. to is empty if any candidate may take over.
func describeTransfer(to fabric.PID) string {
	if to == "" {
		return "transfer"
	}
	return fmt.Sprintf("transfer to %q", to)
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
	if !t.Valid() {
		if t.grant.Context().Err() != nil {
			<-t.ctx.Done() // it is about to be canceled with the public cause
		}
		// Without a cause, the lease has expired and no timer has fired yet.
		return Leader{}, cmp.Or(context.Cause(t.ctx), ErrLost)
	}
	t.cancel(ErrHandOver)
	if err := t.release(ctx, next); err != nil {
		return Leader{}, err
	}

	l, err := t.e.awaitNextLeader(ctx, t.Token())
	switch {
	case err != nil:
		return l, fmt.Errorf("the term has ended, but neither %s nor another candidate has taken over: %w; "+
			"check that a candidate is running", next, cmp.Or(context.Cause(ctx), err))
	case to != "" && l.PID != fabric.PID(to):
		return l, fmt.Errorf("%w: %s leads", ErrNotTaken, l.PID)
	}
	return l, nil
}

// findSuccessor returns the candidate to hand over to. If to is not in the queue, it asks that process to
// register, and waits for it.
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
		q.router.callSuccessor(to, q.term.e.cfg.Name)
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

// awaitNextLeader returns the first leader whose token is higher than token.
func (e *Election) awaitNextLeader(ctx context.Context, token uint64) (Leader, error) {
	for l, err := range e.Leaders(ctx) {
		if err != nil || l.Token > token {
			return l, err
		}
	}
	return Leader{}, context.Cause(ctx)
}

// AskTransfer asks the current leader to hand over to the process named to, and returns the next leader. If
// to is empty, the first candidate in the queue takes over. The old leader's context is canceled with
// [ErrHandOver], and its work stops before the next term begins. If ctx is done after the leader has
// accepted the request, the handover continues.
//
// The node needs at least [fabric.RoleCandidate], and may be passive. With a lower role, the error
// wraps [fabric.ErrNotCandidate]. If the named process is not a candidate, or there is no
// candidate, the term continues and the error wraps [ErrNoCandidate]. If there is no leader, the
// error wraps [ErrNoLeader]. If the named process does not take over within a second and another
// process does, the error wraps [ErrNotTaken].
//
// Inside the function of Lead, use [Term.Transfer] instead. AskTransfer would end the term and then wait
// for that same function to return, so there would be no leader until ctx is done.
func (e *Election) AskTransfer(ctx context.Context, to fabric.PID) (_ Leader, err error) {
	defer e.host.Outage.Begin(ctx, outage.EffectIfSent).Explain(&err)

	now, err := e.Leader(ctx)
	if err != nil || now.PID == to {
		return now, err
	}
	request := controlMsg{Op: opHandOver, To: strings.Clone(string(to))} // a leader on this node keeps it
	l, err := e.requestStepDown(ctx, now, request, func(l Leader) bool { return l.Token > now.Token })
	if err == nil && to != "" && l.PID != to {
		err = fmt.Errorf("%w: %s leads", ErrNotTaken, l.PID)
	}
	if err != nil {
		return l, fmt.Errorf("election %s: ask for a %s: %w", e.cfg.Name, describeTransfer(to), err)
	}
	return l, nil
}

// AskResign asks the current leader to resign, waits until its term has ended, and returns that former
// leader. The leader's context is canceled with [ErrHandOver], and its work stops first. A leader that uses
// Lead campaigns again after a second. If there is no leader, the error wraps [ErrNoLeader].
//
// AskResign needs the same role as [Election.AskTransfer]. Inside the function of Lead, use
// [Term.Resign] instead, because AskResign would wait for that same function to return.
func (e *Election) AskResign(ctx context.Context) (_ Leader, err error) {
	defer e.host.Outage.Begin(ctx, outage.EffectIfSent).Explain(&err)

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

// endedBefore reports whether seeing next as the leader proves that the term of l has ended. A stale read
// may return a leader from before l, which proves nothing.
func (l Leader) endedBefore(next Leader) bool { return next.PID == "" || next.Token > l.Token }

// requestStepDown resends m to the leader until done accepts the observed leader, or until the leader has
// kept refusing for candidateReplyTimeout. A leader that has already handed over refuses with [ErrNoLeader]
// until its successor is known, so that refusal counts only after takeoverTimeout.
func (e *Election) requestStepDown(ctx context.Context, now Leader, m controlMsg, done func(Leader) bool) (Leader, error) {
	if e.host.Session.OwnOnly() { // its role may not signal candidates
		return Leader{}, fabric.ErrNotCandidate
	}
	router, err := routerOf(e.node, e.host)
	if err != nil {
		return Leader{}, e.publicError(err)
	}
	m.Name = e.cfg.Name
	m.Token = now.Token
	m.ID = nuid.Next()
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
	var since time.Time // when the current series of refusals began; zero if there is none
	for {
		router.sendToLeader(string(now.PID), m)
		select {
		case out := <-result:
			return out.leader, out.err
		case reason := <-refused: // the leader now asks the successor to register, and may accept the retry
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
			select {
			case out := <-result:
				return out.leader, out.err
			case <-again.C:
			}
		case <-again.C: // the leader has accepted, or is slow to reply
			since = time.Time{}
			if err := e.host.SignalDenied(routerSignalKind(string(now.PID))); err != nil {
				return Leader{}, err
			}
		}
	}
}
