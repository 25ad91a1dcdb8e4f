package placement

import (
	"strings"

	"github.com/natsfabric/natsfabric/internal/coordination/roster"
)

// A Mode is one of those that balance.Mode documents. The strict ones have the same values there.
type Mode int

// The modes.
const (
	Overlap Mode = iota
	StrictIndex
	StrictEpoch
)

// A Kind is how a group divides its work. All members must agree on it, and the view stores it as text. The
// zero Kind gives contiguous indices without guarantees, as libcluster does.
type Kind struct {
	Sticky, Partitioned bool
	PerZone             bool // each zone has all partitions; needs Partitioned
	Mode                Mode
}

func (k Kind) String() string {
	var words []string
	switch {
	case k.Partitioned && k.PerZone:
		words = append(words, "zones")
	case k.Partitioned:
		words = append(words, "partitions")
	case k.Sticky:
		words = append(words, "sticky")
	}
	switch k.Mode {
	case StrictIndex:
		words = append(words, "strict")
	case StrictEpoch:
		words = append(words, "epoch")
	}
	return strings.Join(words, "-")
}

// ParseKind is the reverse of String. It returns the zero kind for any other text.
func ParseKind(s string) Kind {
	for _, k := range Kinds {
		if k.String() == s {
			return k
		}
	}
	return Kind{}
}

// Kinds lists all valid kinds.
var Kinds = func() (all []Kind) {
	for _, mode := range []Mode{Overlap, StrictIndex, StrictEpoch} {
		all = append(all, Kind{Mode: mode}, Kind{Sticky: true, Mode: mode}, Kind{Partitioned: true, Mode: mode}, Kind{Partitioned: true, PerZone: true, Mode: mode})
	}
	return all
}()

// ListsIndices reports whether a view of this kind stores each member's indices. Otherwise they follow from
// the order of the members.
func (k Kind) ListsIndices() bool { return k.Sticky || !k.Partitioned && k.Strict() }

func (k Kind) Strict() bool { return k.Mode != Overlap }

// Zone returns the zone in which m's indices or partitions are unique. Two members in
// different zones may have the same ones.
func (k Kind) Zone(m *roster.Member) string {
	if k.PerZone {
		return m.Zone
	}
	return ""
}
