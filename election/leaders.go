package election

import (
	"context"
	"fmt"
	"iter"
	"slices"
	"strings"

	"github.com/natsfabric/natsfabric/fabric"
	"github.com/natsfabric/natsfabric/internal/coordination/inside"
	"github.com/natsfabric/natsfabric/internal/coordination/lease"
	"github.com/natsfabric/natsfabric/internal/coordination/outage"
	"github.com/natsfabric/natsfabric/internal/protocol/bucketkey"
)

// Leader reads the current leader. If there is none, the error wraps [ErrNoLeader]. A leader that
// has just crashed is reported until its lease expires. But if this node knows that it has lost its
// own term, Leader does not report that term.
func (e *Election) Leader(ctx context.Context) (_ Leader, err error) {
	defer e.host.Outage.Begin(ctx, outage.NoEffect).Explain(&err)

	h, err := e.host.Session.Holder(ctx, e.key)
	if err != nil {
		return Leader{}, e.publicError(err)
	}
	if h.PID == "" {
		return Leader{}, e.publicError(ErrNoLeader)
	}
	return leaderOf(h), nil
}

// Leaders yields the current leader, and then each change: a new leader, no leader (PID is empty,
// and Successor may name the next one), or a leader that becomes suspected or is no longer
// suspected. Terms are yielded in order. A slow reader may miss leaders in between, but never the
// latest. When ctx is done or the node is closed, the iteration ends with an error.
func (e *Election) Leaders(ctx context.Context) iter.Seq2[Leader, error] {
	return func(yield func(Leader, error) bool) {
		observing, cancel := e.host.Outage.UntilNodeEnds(ctx)
		defer cancel()

		left := false
		err := e.host.Session.Observe(observing, e.key, func(h lease.Holder) bool {
			left = !yield(leaderOf(h), nil)
			return !left
		})
		if !left {
			yield(Leader{}, e.host.Outage.ExplainClosed(ctx, e.publicError(err)))
		}
	}
}

// A Listed is an election that has had at least one leader.
type Listed struct {
	Name   string
	Leader Leader // with an empty PID if nobody leads
	Term   uint64 // the number of the last term
	// Foreign is true if the election's key in the bucket holds a record that the fabric did not
	// write.
	Foreign bool
}

// List returns the elections of node's fabric and their leaders, sorted by name. It reads them one by one,
// so the result is not an atomic snapshot.
func List(ctx context.Context, node *fabric.Node) (_ []Listed, err error) {
	defer inside.Host(node).Outage.Begin(ctx, outage.NoEffect).Explain(&err)

	claims, err := inside.Host(node).Session.Claims(ctx, bucketkey.AllElections)
	if err != nil {
		return nil, fmt.Errorf("list the elections: %w", err)
	}
	all := make([]Listed, len(claims))
	for i, c := range claims {
		name, _ := bucketkey.ElectionOf(c.Key)
		all[i] = Listed{name, leaderOf(c.Holder), c.Term, c.Foreign}
	}
	slices.SortFunc(all, func(a, b Listed) int { return strings.Compare(a.Name, b.Name) })
	return all, nil
}

func leaderOf(h lease.Holder) Leader {
	return Leader{
		PID: fabric.PID(h.PID), Incarnation: h.Inc, Term: h.Term, Token: h.Token, Since: h.Since,
		Priority: h.Priority, Suspected: h.Suspected, Successor: fabric.PID(h.To),
	}
}

// A State is the role of a node in an election.
type State uint8

const (
	// Observer: the node does not campaign.
	Observer State = iota
	// Follower: the node campaigns, and another leads.
	Follower
	// Candidate: the node campaigns, and nobody is known to lead.
	Candidate
	// Leading: the node has a valid term.
	Leading
	// Suspended: the node's term is not valid now, but may become valid again: see
	// Config.HoldOnSuspend.
	Suspended
	// Closed: the node has left the fabric or failed.
	Closed
)

var stateNames = [...]string{
	Observer: "observer", Follower: "follower", Candidate: "candidate", Leading: "leader", Suspended: "suspended", Closed: "closed",
}

// String returns "observer", "follower", "candidate", "leader", "suspended" or "closed".
func (s State) String() string { return stateNames[s] }

// State returns the node's current role in the election. It is only for display: do a leader's work under a
// [Term]. All Elections with one name on one node have the same State.
func (e *Election) State() State {
	if e.node.Context().Err() != nil || e.host.Session.Leaving().Err() != nil {
		return Closed
	}
	switch e.claim.Phase() {
	case lease.PhaseWaiting:
		return Follower
	case lease.PhaseVacant:
		return Candidate
	case lease.PhaseHeld:
		return Leading
	case lease.PhaseSuspended:
		return Suspended
	}
	return Observer
}
