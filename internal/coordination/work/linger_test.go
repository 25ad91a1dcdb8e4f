package work

import (
	"context"
	"errors"
	"testing"
	"testing/synctest"
	"time"
)

const testFinishTimeout = 5 * time.Second

var errAsked = errors.New("asked to finish")

func newTestTracker() *Tracker {
	tracker := new(Tracker)
	tracker.SetFinishTimeout(testFinishTimeout)
	return tracker
}

func TestBacklogEndsItsContext(t *testing.T) {
	after := func(d time.Duration, f func()) { time.AfterFunc(d, f) }
	for name, row := range map[string]struct {
		act  func(*Tracker, *Scope, *Backlog)
		want time.Duration
	}{
		"a request to finish": {func(*Tracker, *Scope, *Backlog) {}, testFinishTimeout},
		"a late start": {
			func(_ *Tracker, _ *Scope, b *Backlog) { after(3*time.Second, func() { b.Start() }) },
			3*time.Second + testFinishTimeout,
		},
		"a start that is too late": {
			func(_ *Tracker, _ *Scope, b *Backlog) {
				after(4*time.Second, func() { b.Start() })
				after(6*time.Second, func() { b.Start() })
			},
			4*time.Second + testFinishTimeout,
		},
		"a request to stop": {
			func(_ *Tracker, parent *Scope, _ *Backlog) { after(time.Second, func() { parent.Stop(nil) }) },
			time.Second,
		},
		"the node's limit": {
			func(tracker *Tracker, _ *Scope, _ *Backlog) { tracker.LimitLinger(time.Now().Add(2 * time.Second)) },
			2 * time.Second,
		},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				tracker, parent := newTestTracker(), New(t.Context())
				b := tracker.NewBacklog(parent.Context())
				defer b.Stop(nil)

				began := time.Now()
				parent.Finish(errAsked)
				row.act(tracker, parent, b)
				<-b.Context().Done()

				if got := time.Since(began); got != row.want {
					t.Errorf("the context has ended after %v, want %v", got, row.want)
				}
				if got := context.Cause(b.Context()); !errors.Is(got, errAsked) {
					t.Errorf("the cause is %v, want %v", got, errAsked)
				}
				if b.Start() {
					t.Error("Start = true after the end of the context")
				}
			})
		})
	}
}

func TestLingerKeepsTheLeaseOfADetachedContext(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		term := New(t.Context())
		s := newTestTracker().Linger(context.WithoutCancel(term.Context()))
		defer s.Stop(nil)

		term.Stop(errAsked)
		synctest.Wait()

		if got := context.Cause(Held(s.Context())); !errors.Is(got, errAsked) {
			t.Errorf("Held has the cause %v, want %v", got, errAsked)
		}
		if err := s.Context().Err(); err != nil {
			t.Errorf("the detached context has ended with %v", err)
		}
	})
}

func TestOutcome(t *testing.T) {
	s := New(t.Context())
	check := func(when string, f func(context.Context) error, want error) {
		t.Helper()
		ctx, outcome := NewOutcome(s.Context())
		if got := outcome.Of(f(ctx)); !errors.Is(got, want) {
			t.Errorf("%s: Of = %v, want %v", when, got, want)
		}
	}
	failure, lost := errors.New("failure"), errors.New("lost")
	succeed := func(context.Context) error { return nil }
	succeedUnderHeld := func(ctx context.Context) error {
		ChooseHeld(ctx)
		return nil
	}

	check("while the context is live", succeed, nil)
	s.Finish(errAsked)
	check("after its end", succeed, errAsked)
	check("a failure after its end", func(context.Context) error { return failure }, failure)

	check("under Held", succeedUnderHeld, nil)
	check("in the next call", succeed, errAsked)

	s.Stop(lost)
	check("after the end of Held", succeedUnderHeld, lost)
}
