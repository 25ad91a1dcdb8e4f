package mail

import (
	"context"
	"runtime"
	"sync"
	"time"
)

// An ownerLister lets concurrent broadcasts share one request for the mailboxes. A caller shares
// only a request that is sent after its call has begun. So it misses no mailbox that existed then,
// as it could with a cache, and it waits for no earlier request. The zero value is ready to use.
type ownerLister struct {
	mu   sync.Mutex    // guards next
	next *ownerListing // has not been requested yet; may be nil
}

type ownerListing struct {
	deadline time.Time // of the request

	done   chan struct{} // closed when the fields below are set
	owners []string
	err    error
}

// list returns the result of a call of request that begins after the call of list. The caller must
// not change that result. deadline is that of ctx, or else the default one.
func (l *ownerLister) list(ctx context.Context, deadline time.Time, request func(context.Context) ([]string, error)) ([]string, error) {
	requestInTime := func() ([]string, error) {
		if _, ok := ctx.Deadline(); ok {
			return request(ctx)
		}
		ctx, cancel := context.WithDeadline(ctx, deadline)
		defer cancel()
		return request(ctx)
	}

	listing, isNew := l.join(deadline)
	if isNew {
		defer close(listing.done)
		runtime.Gosched() // let the callers that were woken with this one join first
		l.seal(listing)
		listing.owners, listing.err = requestInTime()
		return listing.owners, listing.err
	}

	select {
	case <-listing.done:
		if listing.err == nil {
			return listing.owners, nil
		}
	case <-ctx.Done():
	}
	return requestInTime() // the other caller's context may have caused the error
}

// join returns a listing that has not been requested yet, and that ends by deadline, so the caller
// needs no timer of its own. If the listing is new, the caller must request it.
func (l *ownerLister) join(deadline time.Time) (listing *ownerListing, isNew bool) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.next != nil && !l.next.deadline.After(deadline) {
		return l.next, false
	}
	l.next = &ownerListing{deadline: deadline, done: make(chan struct{})}
	return l.next, true
}

// seal keeps further callers from joining listing.
func (l *ownerLister) seal(listing *ownerListing) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.next == listing {
		l.next = nil
	}
}
