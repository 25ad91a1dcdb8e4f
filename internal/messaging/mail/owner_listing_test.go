package mail

import (
	"context"
	"errors"
	"slices"
	"testing"
	"testing/synctest"
)

func listing(owners ...string) func(context.Context) ([]string, error) {
	return func(context.Context) ([]string, error) { return owners, nil }
}

func TestListingInFlightIsNotShared(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var l ownerLister
		reply := make(chan struct{})
		defer close(reply)
		go l.list(t.Context(), func(context.Context) ([]string, error) { <-reply; return []string{"old"}, nil })
		synctest.Wait()

		if got, _ := l.list(t.Context(), listing("old", "new")); !slices.Equal(got, []string{"old", "new"}) {
			t.Errorf("got %v, want the mailbox that was created since the other request", got)
		}
	})
}

func TestListingIsSharedUnlessItFails(t *testing.T) {
	for want, sharedErr := range map[string]error{"shared": nil, "own": errors.New("the other caller has given up")} {
		var l ownerLister
		shared, _ := l.join()
		shared.owners, shared.err = []string{"shared"}, sharedErr
		close(shared.done)

		if got, err := l.list(t.Context(), listing("own")); err != nil || !slices.Equal(got, []string{want}) {
			t.Errorf("after %v: got %v, %v, want [%s]", sharedErr, got, err, want)
		}
	}
}
