package fabric

import (
	"context"
	"time"

	"github.com/natsfabric/natsfabric/internal/coordination/roster"
	"github.com/natsfabric/natsfabric/internal/protocol/bucketkey"
)

// An alias takes all requests away from the replicas that are plain NATS clients. So it is used
// only while it is needed: for aliasTTL after a failure that may have left a replica's subscription
// at the server. A view does not say when its departures happened, or whether those members served
// anything. So each node derives that from the views that it sees, and replicas tell newer callers
// by rejecting their pings.

// aliasTTL is how long aliases are needed after a failure. By then a server with default settings
// has closed the vanished connection.
const aliasTTL = 10 * time.Minute

// An aliasNeed says until when a node must expect subscriptions of vanished replicas.
type aliasNeed struct {
	observedUntil time.Time // from the failures that the node has seen happen
	assumedUntil  time.Time // from those in its first view, whose age it does not know
}

// observe notes the failures between two views. before is nil for the node's first view.
func (a *aliasNeed) observe(before, view *roster.View) {
	switch {
	case before == nil && len(aliasCauses(view)) > 0:
		a.assumedUntil = time.Now().Add(aliasTTL)
	case before != nil && replicaMayHaveVanished(before, view):
		a.observedUntil = time.Now().Add(aliasTTL)
	}
}

// replicaMayHaveVanished reports whether view has a new cause for an alias, other than the failure
// of a member that is known to have served nothing.
func replicaMayHaveVanished(before, view *roster.View) bool {
	last, _ := lastSilentFailure(view)
	lastBefore, _ := lastSilentFailure(before)
	if skipped := view.Epoch > before.Epoch+1; skipped && last != lastBefore {
		return true // a member may have joined, or begun to serve, in a view that was skipped
	}

	abandonedAnother := func(old, m *roster.Member) bool {
		return m.Report.AbandonedConns > old.Report.AbandonedConns
	}
	for step := range roster.Steps(before, view, abandonedAnother) {
		switch report := step.Member.Report; {
		case step.Kind == roster.Changed,
			step.Kind == roster.Joined && report.AbandonedConns > 0,
			step.Kind == roster.Departed && failedSilently(step.Departure) && !report.NoServices:
			return true
		}
	}
	return false
}

// aliasesNeeded reports whether the server may still have a subscription of a vanished replica.
func (n *Node) aliasesNeeded() bool {
	s := &n.aliases
	s.mu.Lock()
	defer s.mu.Unlock()
	now := time.Now()
	return now.Before(s.need.observedUntil) || now.Before(s.need.assumedUntil)
}

// dateEarlierFailures finds out how old the failures in the node's first view are at least, so that
// a new replica does not start aliasTTL again. The claim of a PID is last written when its holder
// fails, or later. If the age remains unknown, the failures count as new.
func (n *Node) dateEarlierFailures(ctx context.Context) {
	n.currentAliases()
	s := &n.aliases
	s.mu.Lock()
	view, assumedUntil := s.view, s.need.assumedUntil
	s.mu.Unlock()
	if !time.Now().Before(assumedUntil) {
		return
	}

	last, failed := lastSilentFailure(view)
	if !failed || len(abandonedConnCauses(view)) > 0 { // nothing records when a connection was abandoned
		return
	}
	claim, err := n.bucket.Get(ctx, bucketkey.PIDClaim(last.PID))
	if err != nil || claim.Value == nil {
		return
	}

	s.mu.Lock()
	defer s.mu.Unlock()
	if until := time.Now().Add(aliasTTL - n.bucket.Age(claim)); until.Before(s.need.assumedUntil) {
		s.need.assumedUntil = until
	}
}
