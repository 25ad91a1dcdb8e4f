package status

import (
	"errors"
	"fmt"

	"github.com/natsfabric/natsfabric/internal/names"
)

// A Scope limits a snapshot to the members and one other part of the fabric, so that its cost does
// not depend on the rest. The other parts are empty, and their problems are not reported. The zero
// Scope selects everything.
type Scope struct {
	Part Part
	// Name selects one election or job of [PartElections], or one group of [PartGroups].
	Name string
}

// A Part is a kind of object that a [Scope] can select.
type Part string

// The parts of a fabric.
const (
	PartMembers   Part = "members"   // no other part
	PartElections Part = "elections" // elections and jobs
	PartGroups    Part = "groups"    // balance groups and consumer groups
	PartLocks     Part = "locks"
	PartValues    Part = "values" // the sets of shared values
	PartMail      Part = "mail"   // mailboxes and dead letters
)

func (s Scope) check() error {
	switch s.Part {
	case PartElections, PartGroups:
		if s.Name != "" {
			return names.Check("name", s.Name)
		}
	case "", PartMembers, PartLocks, PartValues, PartMail:
		if s.Name != "" {
			return errors.New("set Only.Name only with PartElections or PartGroups")
		}
	default:
		return fmt.Errorf("unknown part %q: set Only.Part to a constant of this package", s.Part)
	}
	return nil
}

func (s Scope) includes(p Part) bool { return s.Part == "" || s.Part == p }
