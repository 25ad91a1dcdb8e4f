package mail

import (
	"context"
	"errors"
	"slices"
	"testing"
	"testing/synctest"
	"time"
)

func listing(owners ...string) func(context.Context) ([]string, error) {
	return func(context.Context) ([]string, error) { return owners, nil }
}

func TestListingInFlightIsNotShared(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var l ownerLister
		reply := make(chan struct{})
		defer close(reply)
		go l.list(t.Context(), time.Now().Add(time.Minute), func(context.Context) ([]string, error) { <-reply; return []string{"old"}, nil })
		synctest.Wait()

		if got, _ := l.list(t.Context(), time.Now().Add(time.Minute), listing("old", "new")); !slices.Equal(got, []string{"old", "new"}) {
			t.Errorf("got %v, want the mailbox that was created since the other request", got)
		}
	})
}

func TestListingIsSharedUnlessItFails(t *testing.T) {
	for want, sharedErr := range map[string]error{"shared": nil, "own": errors.New("the other caller has given up")} {
		var l ownerLister
		shared, _ := l.join(time.Now())
		shared.owners, shared.err = []string{"shared"}, sharedErr
		close(shared.done)

		if got, err := l.list(t.Context(), time.Now().Add(time.Minute), listing("own")); err != nil || !slices.Equal(got, []string{want}) {
			t.Errorf("after %v: got %v, %v, want [%s]", sharedErr, got, err, want)
		}
	}
}

func TestListingEndsByTheDeadlineOfEachCaller(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var l ownerLister
		l.join(time.Now().Add(time.Hour)) // a more patient caller, whose request never ends

		began := time.Now()
		_, err := l.list(t.Context(), began.Add(time.Second), func(ctx context.Context) ([]string, error) {
			<-ctx.Done()
			return nil, ctx.Err()
		})
		if took := time.Since(began); !errors.Is(err, context.DeadlineExceeded) || took != time.Second {
			t.Errorf("got %v after %v, want a timeout after 1s", err, took)
		}
	})
}
