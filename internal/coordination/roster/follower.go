package roster

import (
	"context"
	"errors"
	"maps"
	"math/rand/v2"
	"time"

	"github.com/natsfabric/natsfabric/internal/base/pause"
	"github.com/natsfabric/natsfabric/internal/kv"
)

// onAnnouncement queues an announcement for follow.
func (r *Roster) onAnnouncement(from string, data []byte) {
	a, err := decodeOnce(data)
	if err != nil || a.PID != from { // permissions vouch for from, so any other PID is forged
		return
	}
	select {
	case r.announcements <- a:
	default:
		r.requestRead()
	}
}

// follow keeps the view up to date until ctx ends.
func (r *Roster) follow(ctx context.Context) {
	r.requestRead()
	var want View // the newest view that was announced and not yet read
	resyncRequested := r.bucket.ResyncRequested()
	for n := 0; ctx.Err() == nil; { // n counts consecutive failed reads
		every := idleBeaconInterval(len(r.view.Get().Members))
		timer := time.NewTimer(2*every + rand.N(every))
		silent := false
		select {
		case <-ctx.Done():
			timer.Stop()
			return
		case a := <-r.announcements:
			timer.Stop()
			if r.applyAnnouncement(a) {
				if r.caughtUp(a, &want) {
					n = 0
				}
				continue
			}
			want = View{Token: a.Token, Epoch: a.Epoch}
		case <-r.readRequests:
		case <-resyncRequested: // the connection was interrupted
			resyncRequested = r.bucket.ResyncRequested()
		case <-timer.C:
			silent = true
		}
		timer.Stop()
		if !silent && r.delayRead(ctx, n, &want) {
			n = 0
			continue
		}
		r.clearReadRequests() // this read serves all requests so far
		err := r.refreshView(ctx, &want, silent)
		if err == nil {
			n, want = 0, View{}
			continue
		}
		if n == 0 {
			r.cfg.Logger.Debug("could not read the view; retrying", "roster", r.cfg.Name, "err", err)
		}
		if n++; n >= maxStaleReads {
			want = View{} // give up, because the announcement may be forged
		}
		r.requestRead()
	}
}

// delayRead adds backoff and jitter before a read, because all followers of a large roster may have missed
// the same announcement. It keeps applying announcements meanwhile, and returns true if they have made the
// read unnecessary, or if ctx has ended. n is the number of failed reads.
func (r *Roster) delayRead(ctx context.Context, n int, want *View) bool {
	d := r.jitter(time.Millisecond, time.Second)
	if n > 0 {
		d += pause.BackoffDelay(n - 1)
	}
	if d == 0 {
		return false
	}
	timer := time.NewTimer(d)
	defer timer.Stop()
	for {
		select {
		case <-ctx.Done():
			return true
		case <-timer.C:
			return false
		case a := <-r.announcements:
			if !r.applyAnnouncement(a) {
				*want = View{Token: a.Token, Epoch: a.Epoch}
			} else if r.caughtUp(a, want) {
				return true
			}
		}
	}
}

// jitter returns a random delay of up to each per member, and never more than most. It returns 0 in a small
// roster.
func (r *Roster) jitter(each, most time.Duration) time.Duration {
	members := len(r.view.Get().Members)
	if members <= smallRosterSize {
		return 0
	}
	return rand.N(min(time.Duration(members)*each, most))
}

// caughtUp reports whether applying a has brought the view up to date. If so, it cancels the pending read.
func (r *Roster) caughtUp(a *announcement, want *View) bool {
	v := r.view.Get()
	if v.Token != a.Token || v.Epoch != a.Epoch || v.olderThan(want) {
		return false // this announcement is old
	}
	*want = View{}
	r.clearReadRequests()
	return true
}

// maxStaleReads is how often a follower retries reading a view that was announced. A deposed server may
// return stale reads for a while.
const maxStaleReads = 20

// applyAnnouncement applies a. It returns false if the view must be read instead.
func (r *Roster) applyAnnouncement(a *announcement) bool {
	r.noteCoordinatorHeard()
	v := r.view.Get()
	switch {
	case v.filtered:
		return false // there is a coordinator again, and its view replaces the filtered one
	case a.Token == v.Token && a.Epoch == v.Epoch:
		r.setSuspects(*a)
		return true
	case a.Token < v.Token, a.Token == v.Token && a.Epoch < v.Epoch:
		r.olderViewSeen.Set() // it is most likely late, but the bucket may have been rolled back
		return true           // this announcement is old
	case a.After != v.Token, a.Prev != v.Epoch, a.Prev == a.Epoch:
		return false // an announcement was missed, or the bucket is new
	}
	next := v.apply(*a)
	viewCache.add(next)
	r.advance(next)
	return true
}

// olderThan reports whether o is newer than v. It compares the tokens first, because epochs restart in a
// recreated bucket.
func (v *View) olderThan(o *View) bool {
	return v.Token < o.Token || v.Token == o.Token && v.Epoch < o.Epoch
}

// advance replaces the view by v, unless the view is newer.
func (r *Roster) advance(v *View) {
	r.view.Update(func(old *View) (*View, bool) {
		if !old.olderThan(v) {
			return old, false
		}
		r.advancedAt.Store(time.Now())
		return v, true
	})
}

// setSuspects copies the suspects of a to the current view, if a refers to that view.
func (r *Roster) setSuspects(a announcement) {
	r.view.Update(func(v *View) (*View, bool) {
		if v.Token != a.Token || v.Epoch != a.Epoch || maps.Equal(v.Suspects, a.Suspects) {
			return v, false
		}
		next := *v
		next.Suspects = a.Suspects
		return &next, true
	})
}

// errBehind means that a read returned an older view than the one that was announced.
var errBehind = errors.New("the view read is older than the one announced")

// refreshView reads the view, and returns errBehind if that is older than want. silent means that no beacon
// has arrived for long. In that case a node that only follows filters out the members that have gone. It
// keeps filtering until a coordinator has removed them, because the first views of a new coordinator may
// still list them.
func (r *Roster) refreshView(ctx context.Context, want *View, silent bool) (err error) {
	noCoordinator := silent && want.Token == 0 // an announced view shows that there is one
	if r.cfg.Source == nil && (noCoordinator || r.view.Get().filtered) {
		err = r.sync(ctx)
	} else {
		err = r.advanceToStoredView(ctx, want)
	}
	if err == nil && r.view.Get().olderThan(want) {
		return errBehind
	}
	return err
}

// advanceToStoredView replaces the view by the stored one, if that is newer.
//
// In a large roster it reads the record's head first, unless a newer view is known to exist. After
// a restart of the server all members get here at once, and nearly all have the current view. If
// each fetched all pages, the renewals of their leases would wait behind those reads.
func (r *Roster) advanceToStoredView(ctx context.Context, want *View) error {
	r.mu.Lock()
	wasReadable := r.err == nil // only a read of the whole record clears the error
	r.mu.Unlock()

	if have := r.view.Get(); len(have.Members) > smallRosterSize && !have.olderThan(want) && wasReadable {
		head, err := r.bucket.GetHead(ctx, r.key)
		if err != nil && !errors.Is(err, kv.ErrNoBucket) {
			return err // after a timeout too, follow retries, and begins with the head again
		}
		if stored, ok := parseViewHead(head.Value); ok && stored.Key == r.key && !have.olderThan(stored) {
			return nil
		}
	}

	v, err := r.readStoredView(ctx)
	if err == nil {
		r.advance(v)
	}
	return err
}

// readStoredView returns the view in the bucket.
func (r *Roster) readStoredView(ctx context.Context) (*View, error) {
	e, err := r.bucket.Get(ctx, r.key)
	if err != nil && !errors.Is(err, kv.ErrNoBucket) {
		return nil, err
	}
	v, err := ParseView(e)
	r.mu.Lock()
	r.err = err
	r.mu.Unlock()
	if err != nil {
		r.view.Update(func(v *View) (*View, bool) { return v, true }) // wake those who wait for a change
		return nil, err
	}

	viewCache.share(v)
	return v, nil
}
