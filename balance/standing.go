package balance

import (
	"github.com/natsfabric/natsfabric/internal/coordination/placement"
	"github.com/natsfabric/natsfabric/internal/coordination/roster"
)

// A Standing is the state of a member in its group. It explains why a member has no index.
type Standing uint8

const (
	// Active: the member gets the work that it requests.
	Active Standing = iota
	// Watching: the member is passive.
	Watching
	// NotReady: the member takes no work, because of Config.NotReady, SetReady or Drain. In a strict mode
	// it may also have crashed; nobody then gets its indices until its lease has expired.
	NotReady
	// OnProbation: the member failed too often recently, see Config.Probation.
	OnProbation
	// Away: the member has gone, and its indices are reserved for its next incarnation; see Config.Rejoin.
	Away
	// Evicted: [Evict] took everything from the member.
	Evicted
	// Mismatched: the member divides the work in another way than the group, see [ErrMismatch].
	Mismatched
)

// String returns the standing in lower case: "active", "passive", "not ready",
// "probation", "away", "evicted" or "mismatch".
func (s Standing) String() string { return placement.Standing(s).String() }

func standingOf(m *roster.Member) Standing { return Standing(placement.StandingOf(m)) }

// isSidelined reports whether an active member gets no work at the moment.
func isSidelined(m *roster.Member) bool { return m.Idle || m.Evicted || m.Probation }
