package balance

import (
	"context"
	"slices"

	"github.com/natsfabric/natsfabric/internal/inside"
)

// A shareCursor records how far one reader of a group's states has come. There are two kinds of
// reader, OnChange and Shares. Only the cursor decides which states they may skip.
type shareCursor struct {
	begun  bool
	last   Share
	losses uint64
	moves  uint64
}

// next returns the share to show next, given that st is the newest state. It returns false
// if the reader is up to date. Call it until it returns false: a reader that was shown an
// index, and missed its loss, is first told of the loss.
func (c *shareCursor) next(st *groupState) (Share, bool) {
	share := st.share
	switch {
	case !st.placed || c.begun && share == c.last && st.losses == c.losses && st.moves == c.moves:
		return Share{}, false
	case c.begun && c.last.First >= 0 && st.losses != c.losses:
		share = st.lossShare
	case c.begun && c.last.First < 0 && share.First < 0 && st.losses > 0 && st.ended != nil:
		return Share{}, false // the reader knows already that the member has nothing
	}
	*c = shareCursor{begun: true, last: share, losses: st.losses, moves: st.moves}
	return share, true
}

// start waits for the first share, shows it to OnChange, and makes sure that later shares
// are shown. If ctx or the group ends before the first share, start ends the group, shows
// nothing and returns the cause.
func (g *Group) start(ctx context.Context) error {
	for {
		st := g.state.Load()
		switch {
		case st.ended != nil:
			close(g.callbacksDone)
			return st.ended
		case st.placed:
			g.startCallbacks(st)
			return nil
		}
		if err := wait(ctx, st.newer); err != nil {
			g.end(ErrClosed)
			close(g.callbacksDone)
			return err
		}
	}
}

// startCallbacks shows the share of st to the callbacks, then starts the goroutine that shows them
// each later share. The goroutine ends with the group; Leave waits for it.
func (g *Group) startCallbacks(st *groupState) {
	if !g.cfg.hasCallbacks() {
		close(g.callbacksDone)
		return
	}
	var c shareCursor
	share, _ := c.next(st)
	g.runCallbacks(share, st, true)
	go func() {
		defer close(g.callbacksDone)
		g.callbackGoroutine.Store(inside.Goroutine())
		g.callbackLoop(c)
	}()
}

// callbackLoop shows each share after the one that c has shown, until the group has ended and its
// final share was shown.
func (g *Group) callbackLoop(c shareCursor) {
	for {
		st, before := g.state.Load(), c.last
		share, ok := c.next(st)
		switch {
		case ok:
			g.runCallbacks(share, st, !share.sameWork(before))
		case g.callbacksPending(st): // partitions have changed, or an index came and went unseen
			g.runCallbacks(st.share, st, false)
		case st.ended != nil:
			return
		default:
			g.handled.Store(st.version)
			<-st.newer
		}
	}
}

// callbacksPending reports whether OnRevoke or OnAssign have to be called for st.
func (g *Group) callbacksPending(st *groupState) bool {
	lost, got := g.diffForCallbacks(st.held(), true)
	return lost != "" || got != ""
}

// runCallbacks calls the callbacks for share, which a cursor has returned for st.
func (g *Group) runCallbacks(share Share, st *groupState, changed bool) {
	units := st.held()
	if share != st.share { // share is an earlier loss; st already has a newer share
		units = ""
	}
	g.requests.revoke(st, units)
	defer g.requests.assign(st, units)
	lost, got := g.diffForCallbacks(units, false)
	if lost != "" && g.cfg.OnRevoke != nil {
		ctx, cancel := context.WithTimeout(context.WithoutCancel(g.ctx), g.cfg.RevokeTimeout)
		g.cfg.OnRevoke(ctx, slices.Collect(lost.All()))
		cancel()
	}
	if g.cfg.Mode != Default && g.cfg.OnRevoke == nil { // then OnChange has to stop the work, also on partitions
		changed = changed || lost != "" || got != ""
	}
	if changed && g.cfg.OnChange != nil {
		g.cfg.OnChange(share)
	}
	if got != "" && g.cfg.OnAssign != nil {
		g.cfg.OnAssign(g.ctx, slices.Collect(got.All()))
	}
}

// wait waits until it can receive from ready, or returns the cause of ctx's end. If
// both are possible, ready wins.
func wait(ctx context.Context, ready <-chan struct{}) error {
	select {
	case <-ready:
		return nil
	case <-ctx.Done():
	}
	select {
	case <-ready:
		return nil
	default:
		return context.Cause(ctx)
	}
}
