package roster

import (
	"context"
	"errors"
	"maps"
	"math/rand/v2"
	"time"

	"github.com/natsfabric/natsfabric/internal/kv"
	"github.com/natsfabric/natsfabric/internal/pause"
)

// hear passes an announcement on to the follower.
func (r *Roster) hear(from string, data []byte) {
	a, err := decodeOnce(data)
	if err != nil || a.PID != from { // a coordinator can speak only for itself
		return
	}
	select {
	case r.heard <- a:
	default:
		r.reread()
	}
}

// follow keeps the view up to date until ctx ends.
func (r *Roster) follow(ctx context.Context) {
	r.reread()
	var want View // a view that was announced and has not been read
	nudged := r.b.Nudged()
	for n := 0; ctx.Err() == nil; { // n: how many reads have failed
		every := often(len(r.view.Get().Members))
		timer := time.NewTimer(2*every + rand.N(every))
		silent := false
		select {
		case <-ctx.Done():
			timer.Stop()
			return
		case a := <-r.heard:
			timer.Stop()
			if r.take(a) {
				if r.healed(a, &want) {
					n = 0
				}
				continue
			}
			want = View{Token: a.Token, Epoch: a.Epoch}
		case <-r.again:
		case <-nudged: // the connection was interrupted
			nudged = r.b.Nudged()
		case <-timer.C:
			silent = true
		}
		timer.Stop()
		if !silent && r.linger(ctx, n, &want) {
			n = 0
			continue
		}
		r.asked() // this read answers all requests until now
		err := r.read(ctx, &want, silent)
		if err == nil {
			n, want = 0, View{}
			continue
		}
		if n == 0 {
			r.cfg.Logger.Debug("view not read: trying again", "roster", r.cfg.Name, "err", err)
		}
		if n++; n >= believed {
			want = View{} // give up, because anybody can send an announcement
		}
		r.reread()
	}
}

// linger waits before a read, because all followers of a large view may have missed the same announcement.
// The more members there are, the longer it may wait. Meanwhile it handles announcements. It returns true
// if nothing is left to be read, or if ctx has ended. n is how many reads have failed.
func (r *Roster) linger(ctx context.Context, n int, want *View) bool {
	d := r.spread(time.Millisecond, time.Second)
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
		case a := <-r.heard:
			if !r.take(a) {
				*want = View{Token: a.Token, Epoch: a.Epoch}
			} else if r.healed(a, want) {
				return true
			}
		}
	}
}

// spread returns a random time, so that the followers do not all do something at the same moment. Its limit
// is each for every member, but never more than most. For few members it returns 0.
func (r *Roster) spread(each, most time.Duration) time.Duration {
	members := len(r.view.Get().Members)
	if members <= allStandBy {
		return 0
	}
	return rand.N(min(time.Duration(members)*each, most))
}

// healed reports whether the view is the one that a names, after a was taken. Then a read is not needed any
// more.
func (r *Roster) healed(a *announcement, want *View) bool {
	v := r.view.Get()
	if v.Token != a.Token || v.Epoch != a.Epoch || v.before(want) {
		return false // this announcement is old
	}
	*want = View{}
	r.asked()
	return true
}

// believed is how often to look for a view that was announced but is not there. A deposed server may give
// old answers.
const believed = 20

// take applies a. It returns false if the view must be read instead.
func (r *Roster) take(a *announcement) bool {
	r.heardOne()
	v := r.view.Get()
	switch {
	case v.sifted:
		return false // there is a coordinator, whose view may be right
	case a.Token == v.Token && a.Epoch == v.Epoch:
		r.suspect(*a)
		return true
	case a.Token < v.Token, a.Token == v.Token && a.Epoch < v.Epoch:
		return true // this announcement is old
	case a.After != v.Token, a.Prev != v.Epoch, a.Prev == a.Epoch:
		return false // an announcement was missed, or the bucket is new
	}
	r.advance(v.next(*a))
	return true
}

// before reports whether o is newer than v. The token counts first, because epochs begin again in a bucket
// that was lost and made anew.
func (v *View) before(o *View) bool {
	return v.Token < o.Token || v.Token == o.Token && v.Epoch < o.Epoch
}

// advance replaces the view by v, unless the view is newer.
func (r *Roster) advance(v *View) {
	r.view.Update(func(old *View) (*View, bool) {
		return v, old.before(v)
	})
}

// suspect notes which members of the view that a names are suspected.
func (r *Roster) suspect(a announcement) {
	r.view.Update(func(v *View) (*View, bool) {
		if v.Token != a.Token || v.Epoch != a.Epoch || maps.Equal(v.Suspects, a.Suspects) {
			return v, false
		}
		next := *v
		next.Suspects = a.Suspects
		return &next, true
	})
}

// errBehind: a read has returned an older view than the one that was announced.
var errBehind = errors.New("the view read is older than the one announced")

// read reads the view. It returns errBehind if the view is older than want. A node that only follows leaves out members that
// are gone: after a silence, and until a coordinator has done the same. The first views of a new one may still have them.
func (r *Roster) read(ctx context.Context, want *View, silent bool) (err error) {
	var v *View
	if r.cfg.Census == nil && (silent && want.Token == 0 || r.view.Get().sifted) {
		err = r.sync(ctx)
	} else if v, err = r.stored(ctx); err == nil {
		r.advance(v)
	}
	if err == nil && r.view.Get().before(want) {
		return errBehind
	}
	return err
}

// stored returns the view in the bucket.
func (r *Roster) stored(ctx context.Context) (*View, error) {
	e, err := r.b.Get(ctx, r.key)
	if err != nil && !errors.Is(err, kv.ErrNoBucket) {
		return nil, err
	}
	v, err := ParseView(e)
	r.mu.Lock()
	r.err = err
	r.mu.Unlock()
	if err != nil {
		r.view.Update(func(v *View) (*View, bool) { return v, true }) // wake those who wait for a change
	}
	return v, err
}
