package mail

import (
	"context"
	"runtime"
	"sync"
)

// An ownerLister lets concurrent broadcasts share one request for the mailboxes. A caller shares
// only a request that is sent after its call has begun. So it misses no mailbox that existed then,
// as it could with a cache, and it waits for no earlier request. The zero value is ready to use.
type ownerLister struct {
	mu   sync.Mutex    // guards next
	next *ownerListing // has not been requested yet; may be nil
}

type ownerListing struct {
	done   chan struct{} // closed when the fields below are set
	owners []string
	err    error
}

// list returns the result of a call of request that begins after the call of list. The caller must
// not change that result.
func (l *ownerLister) list(ctx context.Context, request func(context.Context) ([]string, error)) ([]string, error) {
	listing, isNew := l.join()
	if isNew {
		defer close(listing.done)
		runtime.Gosched() // let the callers that were woken with this one join first
		l.seal()
		listing.owners, listing.err = request(ctx)
		return listing.owners, listing.err
	}

	select {
	case <-listing.done:
		if listing.err == nil {
			return listing.owners, nil
		}
	case <-ctx.Done():
	}
	return request(ctx) // the other caller's context may have caused the error
}

// join returns the listing that is requested next. If it is new, the caller must request it.
func (l *ownerLister) join() (listing *ownerListing, isNew bool) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.next != nil {
		return l.next, false
	}
	l.next = &ownerListing{done: make(chan struct{})}
	return l.next, true
}

// seal makes further callers join another listing.
func (l *ownerLister) seal() {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.next = nil
}
