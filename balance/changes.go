package balance

import (
	"context"
	"iter"
	"maps"
	"slices"

	"github.com/natsfabric/natsfabric/fabric"
	"github.com/natsfabric/natsfabric/internal/coordination/inside"
	"github.com/natsfabric/natsfabric/internal/coordination/placement"
	"github.com/natsfabric/natsfabric/internal/coordination/roster"
)

// A Change is one difference between two consecutive views of a group.
type Change struct {
	Kind fabric.ChangeKind
	// Member is the affected member, with its placement. For Left and Failed, that is its placement in the
	// previous view. For Synced, Member is empty.
	Member Placed
	Epoch  uint64
	Reason fabric.Reason // for Failed: how the failure was detected
}

// Changes reports the members of the group, as [fabric.Node.Changes] does for the fabric. It first yields
// Joined for each current member, then Synced, and then every change in the order of the views.
//
// Updated means that the member has changed its request or its Standing. In a strict mode the
// member's indices may arrive some views later, and another Updated reports when the member has all
// its indices. Indices that move only because other members join or leave are not reported.
//
// Stale reports that this member's own Share has become stale, and Alive reports that the Share has
// recovered. If the member loses its indices instead, [Group.Shares] reports that.
//
// A crash that is detected early is reported as Failed before the lease has expired. In a strict
// mode, however, a crashed member keeps its indices until its lease expires, so the member is first
// reported as Updated with the Standing [NotReady].
//
// [Group.Members] and [Group.Share] may show a change a moment after Changes has reported it. So if
// your list of members must agree with the changes, build the list from the changes.
//
// A slow reader may miss a member that joined and left in between, but it never misses the final state. The
// iteration ends with an error when ctx or the group ends.
func (g *Group) Changes(ctx context.Context) iter.Seq2[Change, error] {
	return func(yield func(Change, error) bool) {
		empty := &viewSnapshot{view: &roster.View{}}
		reported := g.snapshot(empty)
		incomplete := map[fabric.PID]bool{}
		if !empty.yieldChanges(reported, incomplete, yield) || !yield(Change{Kind: fabric.Synced, Epoch: reported.view.Epoch}, nil) {
			return
		}
		for stale := false; ; {
			st := g.state.Load()
			if st.ended != nil {
				yield(Change{}, st.ended)
				return
			}
			next := g.snapshot(reported)
			if !reported.yieldChanges(next, incomplete, yield) {
				return
			}
			reported = next
			if now := st.share.Stale; now != stale {
				stale = now
				if c, ok := reported.stalenessChange(st); ok && !yield(c, nil) {
					return
				}
			}
			if err := reported.wait(ctx, st); err != nil {
				yield(Change{}, err)
				return
			}
		}
	}
}

// yieldChanges yields the changes from s to next. It returns false if the caller left the loop.
// incomplete has the members that were last reported with fewer indices than they are due;
// yieldChanges keeps it up to date.
func (s *viewSnapshot) yieldChanges(next *viewSnapshot, incomplete map[fabric.PID]bool, yield func(Change, error) bool) bool {
	if next.view == s.view {
		return true
	}
	for step := range roster.Steps(s.view, next.view, memberUpdated) {
		of := next
		if step.Kind == roster.Departed {
			of = s
		}
		c := of.withPlacement(fabric.ChangeOf(step, next.view.Epoch)) //nolint:staticcheck // deprecated only for programs
		if step.Kind != roster.Departed && c.Member.Workers < placement.Workers(step.Member) {
			incomplete[c.Member.PID] = true
		} else {
			delete(incomplete, c.Member.PID)
		}
		if !yield(c, nil) {
			return false
		}
	}
	for _, pid := range slices.Sorted(maps.Keys(incomplete)) {
		m, _ := next.view.Find(string(pid))
		if next.placed[pid].Workers < placement.Workers(m) {
			continue
		}
		delete(incomplete, pid)
		if !yield(Change{Kind: fabric.Updated, Member: next.placed[pid], Epoch: next.view.Epoch}, nil) {
			return false
		}
	}
	return true
}

// memberUpdated reports whether a member has changed its request or its Standing.
func memberUpdated(old, m *roster.Member) bool {
	return old.Request != m.Request || standingOf(old) != standingOf(m)
}

// A viewSnapshot is a view of the group combined with the fabric's suspicions about its members. Its
// channels are closed when the group or the fabric has a newer view.
type viewSnapshot struct {
	base                       *roster.View // the group's view
	view                       *roster.View // the same, with the suspects
	placed                     map[fabric.PID]Placed
	groupChanged, nodesChanged <-chan struct{}
}

// snapshot returns the current snapshot. It reuses the contents of before, the previous one, if nothing has
// changed.
func (g *Group) snapshot(before *viewSnapshot) *viewSnapshot {
	if g.node == nil {
		return g.staticSnapshot()
	}
	s := new(viewSnapshot)
	var group, nodes *roster.View
	group, s.groupChanged = g.views.View()
	nodes, s.nodesChanged = inside.Host(g.node).Members.View()
	suspects := suspects(group, nodes, before.view.Suspects)
	if group == before.base && maps.Equal(suspects, before.view.Suspects) {
		s.base = group
		s.view = before.view
		s.placed = before.placed
		return s
	}
	v := *group
	v.Suspects = suspects
	placed, _ := placements(g.selfPID(), group)
	s.base = group
	s.view = &v
	s.placed = byPID(placed)
	return s
}

// selfPID returns the PID of the member, or "" if the group did not come from Join.
func (g *Group) selfPID() string {
	if g.member == nil {
		return ""
	}
	return string(g.node.PID())
}

func byPID(placed []Placed) map[fabric.PID]Placed {
	m := make(map[fabric.PID]Placed, len(placed))
	for _, p := range placed {
		m[p.PID] = p
	}
	return m
}

// staticSnapshot returns the snapshot of a static group.
func (g *Group) staticSnapshot() *viewSnapshot {
	st := g.state.Load()
	v := &roster.View{Epoch: st.share.Epoch}
	for _, p := range st.members() {
		v.Members = append(v.Members, &roster.Member{Inc: 1, Workers: p.Workers})
	}
	return &viewSnapshot{base: v, view: v, placed: byPID(st.members())}
}

// suspects returns the members of a group that the fabric suspects of having failed. A former suspect that
// the fabric has already removed stays a suspect until the group removes it, too.
func suspects(group, nodes *roster.View, before map[string]uint64) map[string]uint64 {
	if len(nodes.Suspects) == 0 && len(before) == 0 {
		return nil
	}
	now := map[string]uint64{}
	for _, m := range group.Members {
		is := nodes.Suspects[m.PID] == m.Inc
		if !is && before[m.PID] == m.Inc {
			n, here := nodes.Find(m.PID)
			is = !here || n.Inc != m.Inc
		}
		if is {
			now[m.PID] = m.Inc
		}
	}
	return now
}

// withPlacement adds the member's placement to c.
func (s *viewSnapshot) withPlacement(c fabric.Change) Change {
	return Change{Kind: c.Kind, Member: s.placed[c.Member.PID], Epoch: c.Epoch, Reason: c.Reason}
}

// stalenessChange returns the Stale or Alive change for this member, if it has a placement.
func (s *viewSnapshot) stalenessChange(st *groupState) (c Change, ok bool) {
	for _, p := range s.placed {
		if p.Self && st.share.Stale {
			return Change{Kind: fabric.Stale, Member: p, Epoch: s.view.Epoch}, true
		}
		if p.Self && st.share.First >= 0 {
			return Change{Kind: fabric.Alive, Member: p, Epoch: s.view.Epoch}, true
		}
	}
	return Change{}, false
}

// wait blocks until there may be a newer snapshot, or until st has been replaced.
func (s *viewSnapshot) wait(ctx context.Context, st *groupState) error {
	select {
	case <-s.groupChanged:
	case <-s.nodesChanged:
	case <-st.newer:
	case <-ctx.Done():
		return context.Cause(ctx)
	}
	return nil
}
