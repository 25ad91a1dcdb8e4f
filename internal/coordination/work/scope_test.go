package work

import (
	"context"
	"errors"
	"testing"
	"testing/synctest"
	"time"
)

var errFinish, errStop = errors.New("please finish"), errors.New("stop now")

func checkCauses(t *testing.T, when string, ctx context.Context, wantCtx, wantHeld error) {
	t.Helper()
	synctest.Wait()
	if got, held := context.Cause(ctx), context.Cause(Held(ctx)); got != wantCtx || held != wantHeld {
		t.Errorf("%s: the causes are %v and %v, want %v and %v", when, got, held, wantCtx, wantHeld)
	}
}

func TestHeld(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		if ctx := t.Context(); Held(ctx) != ctx {
			t.Error("Held has changed a context that belongs to no work")
		}
		type key struct{}
		s := New(t.Context())
		ctx, cancel := context.WithTimeout(context.WithValue(s.Context(), key{}, "value"), time.Hour)
		defer cancel()
		held := Held(ctx)
		if _, ok := held.Deadline(); ok || held.Value(key{}) != "value" {
			t.Errorf("Held has a deadline: %t, and the value %v; want only the value", ok, held.Value(key{}))
		}
		unit, cancel := context.WithCancel(held)
		defer cancel()
		s.Finish(errFinish)
		checkCauses(t, "after Finish", ctx, errFinish, nil)
		checkCauses(t, "after Finish, below Held", unit, nil, nil)
		s.Stop(errStop)
		checkCauses(t, "after Stop", ctx, errFinish, errStop)
		checkCauses(t, "after Stop, below Held", unit, errStop, errStop)
	})
}

// A lock is taken inside a term. Whether the loss of the term stops its work depends on the context that Do was given.
func TestRunInsideOtherWork(t *testing.T) {
	for _, tt := range []struct {
		name              string
		pass              func(context.Context) context.Context
		finished, stopped error // the cause of the inner context after each request to the term
		wantHeld          error // the cause of its Held in the end
	}{
		{"the context", func(ctx context.Context) context.Context { return ctx }, errFinish, errFinish, errStop},
		{"Held", Held, nil, errStop, errStop},
		{"a detached context", context.WithoutCancel, nil, nil, nil},
	} {
		synctest.Test(t, func(t *testing.T) {
			term, lock := New(t.Context()), New(t.Context())
			defer lock.Stop(nil)
			_ = Run(tt.pass(term.Context()), lock.Context(), func(ctx context.Context) error {
				term.Finish(errFinish)
				checkCauses(t, tt.name+", after Finish", ctx, tt.finished, nil)
				term.Stop(errStop)
				checkCauses(t, tt.name+", after Stop", ctx, tt.stopped, tt.wantHeld)
				return nil
			})
		})
	}
}
