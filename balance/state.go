package balance

import (
	"slices"

	"github.com/natsfabric/natsfabric/internal/lease"
	"github.com/natsfabric/natsfabric/internal/placement"
)

// A groupState is what readers see of a group at one moment. It is never modified: a newer state
// replaces it, and then the newer channel of the old state is closed.
type groupState struct {
	placed    bool            // the member was placed at least once, so share is set
	share     Share           // frozen while an active member has no index
	members   func() []Placed // as in a delivery
	parts     *Partitions
	hold      *lease.Hold // as in a delivery
	moves     uint64      // how often the member's share or partitions changed
	losses    uint64      // how often an index was lost
	lossShare Share       // the share after the last loss; it has no index
	ended     error       // why the group ended; nil while it has not
	version   uint64      // grows with each state
	newer     chan struct{}
}

// applyPlacements makes a view the group's newest one. share is the member's own part of the view,
// and placed are all its members. deliver ignores a view that is not newer than the last,
// except for the first view after lose. After lose, the caller must pass only views that
// have the member's new incarnation: an older view would give back indices that another
// member may have by now.
func (g *Group) applyPlacements(share Share, placed []Placed) {
	g.applyUpdate(viewUpdate{share: share, members: func() []Placed { return placed }})
}

// A viewUpdate is a view as one member sees it.
type viewUpdate struct {
	share Share
	// members returns all members with their places. It computes them at its first call, because most
	// programs never ask, and there may be thousands.
	members func() []Placed
	parts   *Partitions
	// hold is the lease under which the member has its share. It is nil if the group did not come from Join.
	hold *lease.Hold
	// stands: the member is in the view. If it has no index, it has not lost its place.
	inView bool
	// more: the member now acts on more of the view, so the view counts even if its epoch is
	// known.
	force bool
}

// applyUpdate does what deliver does, for everything that a view can say.
func (g *Group) applyUpdate(d viewUpdate) {
	g.mu.Lock()
	defer g.mu.Unlock()
	cur, share := g.state.Load(), d.share
	if cur.ended != nil || share.Epoch < g.epoch || share.Epoch == g.epoch && !d.force {
		return
	}
	g.epoch = share.Epoch
	share.Stale = cur.share.Stale && share.First >= 0
	next := *cur
	next.members, next.parts, next.hold = d.members, d.parts, d.hold
	switch {
	case cur.share.First >= 0 && share.First < 0 && !g.cfg.Passive:
		next.recordLoss(share) // the member gave its index up, or the others expelled it
	case share.First >= 0 || g.cfg.Passive || d.inView:
		next.placed, next.share = true, share
	}
	g.swapState(next)
}

// setStale notes whether the share is stale: the member may not know of newer views.
func (g *Group) setStale(is bool) {
	g.mu.Lock()
	defer g.mu.Unlock()
	cur := g.state.Load()
	if cur.ended != nil || cur.share.Stale == is || cur.share.First < 0 {
		return
	}
	next := *cur
	next.share.Stale = is
	g.swapState(next)
}

// loseShare takes the index away because the lease was lost. The group continues, and waits for a
// view that has the member again.
func (g *Group) loseShare() {
	g.mu.Lock()
	defer g.mu.Unlock()
	g.epoch = 0 // the bucket may have been made anew
	cur := g.state.Load()
	if cur.ended == nil && (cur.share.First >= 0 || cur.parts.mine() != "") {
		next := *cur
		g.removeSelf(&next)
		g.swapState(next)
	}
}

// end takes the index away and ends the group for good, because of cause. Only the
// first call counts.
func (g *Group) end(cause error) {
	g.mu.Lock()
	defer g.mu.Unlock()
	cur := g.state.Load()
	if cur.ended != nil {
		return
	}
	next := *cur
	next.ended = cause
	g.removeSelf(&next)
	g.swapState(next)
	g.cancel(cause) // after replace: a reader that sees the context end must see no index
}

// removeSelf removes the member from st, and takes its index away if it has one.
func (g *Group) removeSelf(st *groupState) {
	if s := st.share; s.First >= 0 {
		if !g.fixedTotal {
			s.Total -= s.Workers
		}
		st.recordLoss(Share{First: -1, Total: s.Total, Epoch: s.Epoch})
	}
	others := slices.DeleteFunc(slices.Clone(st.members()), func(p Placed) bool { return p.Self })
	st.members = func() []Placed { return others }
	st.parts = st.parts.withoutSelf()
}

// diffForCallbacks returns which indices, or partitions, OnRevoke and OnAssign have to be told of, so
// that they know units. If peek is set, tell changes nothing. In a strict mode OnRevoke is
// also told of what only readers have seen, because their work must stop, too.
func (g *Group) diffForCallbacks(units placement.Set, peek bool) (lost, got placement.Set) {
	g.mu.Lock()
	defer g.mu.Unlock()
	newest := g.state.Load().held()
	lost, got = g.assigned.Union(g.exposed.Without(newest)).Without(units), units.Without(g.assigned)
	if !peek {
		g.assigned, g.exposed = units, ""
		if g.cfg.Mode != Default {
			g.exposed = newest
		}
	}
	return lost, got
}

// held returns what the member has: partitions if the group has any, else indices.
func (st *groupState) held() placement.Set {
	if st.parts != nil {
		return st.parts.mine()
	}
	return st.share.indexSet()
}

// recordLoss notes in st that the index is lost, with s as the share from now on.
func (st *groupState) recordLoss(s Share) {
	st.share, st.lossShare = s, s
	st.losses++
}

// swapState makes next the group's state. The caller holds mu.
func (g *Group) swapState(next groupState) {
	next.newer = make(chan struct{})
	next.version++
	if now := g.state.Load(); !now.share.sameWork(next.share) || now.parts.mine() != next.parts.mine() {
		next.moves++
	}
	if g.cfg.Mode != Default {
		g.exposed = g.exposed.Union(next.held())
	}
	close(g.state.Swap(&next).newer)
}
