package balance

import (
	"github.com/natsfabric/natsfabric/internal/placement"
	"github.com/natsfabric/natsfabric/internal/roster"
)

// A Standing says how a member stands in its group, and so why it may have no index.
type Standing uint8

const (
	// Active: the member gets what it asks for.
	Active Standing = iota
	// Watching: the member is passive.
	Watching
	// NotReady: the member is not ready, because of Config.NotReady, SetReady or Drain. In a
	// strict mode it may also have gone: then nobody has its indices until its lease has run
	// out.
	NotReady
	// OnProbation: the member failed too often recently, see Config.Probation.
	OnProbation
	// Away: the member has gone, and its place is kept for the next incarnation, see
	// Config.Rejoin.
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

// isSidelined reports whether a member of the group is to have nothing for now.
func isSidelined(m *roster.Member) bool { return m.Idle || m.Evicted || m.Probation }
