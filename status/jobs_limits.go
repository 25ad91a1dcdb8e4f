package status

import (
	"cmp"
	"slices"
	"time"

	"github.com/natsfabric/natsfabric/fabric"
	"github.com/natsfabric/natsfabric/internal/coordination/record/electionrecord"
)

// A Limit restricts how many commands run under one name at a time: see fabric-node lead --at-most.
type Limit struct {
	Name string `json:"name"`
	// AtMost is the number of slots. If the processes disagree, it is the largest of their numbers.
	AtMost  int          `json:"at_most"`
	Seats   []Seat       `json:"seats"`   // those that are taken, in the order of their numbers
	Waiting []fabric.PID `json:"waiting"` // in the order of their arrival
}

// A Seat is an occupied slot of a [Limit].
type Seat struct {
	Number int        `json:"number"` // from 1
	PID    fabric.PID `json:"pid"`
	Host   string     `json:"host"`
	Since  time.Time  `json:"since"`
}

// limitsOf returns the limits that members have or wait for, in the order of their names.
func limitsOf(f *Fabric) []Limit {
	limits := []Limit{}
	members := slices.SortedFunc(slices.Values(f.Members), func(a, b Member) int { return cmp.Compare(a.Incarnation, b.Incarnation) })
	for _, m := range members {
		name, atMost, ok := electionrecord.ParseLimitMeta(m.Meta)
		if !ok {
			continue
		}
		i, found := slices.BinarySearchFunc(limits, name, func(l Limit, name string) int { return cmp.Compare(l.Name, name) })
		if !found {
			limits = slices.Insert(limits, i, Limit{Name: name, Seats: []Seat{}, Waiting: []fabric.PID{}})
		}
		l := &limits[i]
		l.AtMost = max(l.AtMost, atMost)
		seated := false
		for _, e := range f.Elections {
			if of, number, ok := electionrecord.ParseSlot(e.Name); ok && of == name && e.PID == m.PID {
				l.Seats, seated = append(l.Seats, Seat{number, m.PID, m.Host, e.Since}), true
			}
		}
		if !seated {
			l.Waiting = append(l.Waiting, m.PID)
		}
		slices.SortFunc(l.Seats, func(a, b Seat) int { return cmp.Compare(a.Number, b.Number) })
	}
	return limits
}

// isSeat reports whether an election is a seat of a limit.
func isSeat(election string) bool {
	_, _, ok := electionrecord.ParseSlot(election)
	return ok
}
