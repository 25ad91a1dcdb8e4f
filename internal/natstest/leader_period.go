package natstest

import (
	"cmp"
	"fmt"
	"slices"
	"time"
)

// A LeaderPeriod is a period in which one process believed that it was the leader.
type LeaderPeriod struct {
	PID         string
	Bucket      int // how many buckets were lost before this period; terms restart in each
	Term, Token uint64
	From, To    time.Time
}

func (p LeaderPeriod) String() string {
	return fmt.Sprintf("%s term %d token %d from %s to %s", p.PID, p.Term, p.Token, p.From.Format("15:04:05.000"), p.To.Format("15:04:05.000"))
}

// InOrder returns the periods sorted by their start. Periods that start at the same instant, as many do in
// fake time, are sorted by token.
func InOrder(history []LeaderPeriod) []LeaderPeriod {
	return slices.SortedFunc(slices.Values(history), func(a, b LeaderPeriod) int {
		return cmp.Or(a.From.Compare(b.From), cmp.Compare(a.Token, b.Token))
	})
}

// CheckLeaderPeriods returns the violations in the history of one election: overlapping periods, and tokens
// or terms that do not rise. If a period overlaps several others, it reports the one that ends last.
func CheckLeaderPeriods(history []LeaderPeriod) (wrong []string) {
	byStart := InOrder(history)
	var last LeaderPeriod // the period that ends last so far
	for i, b := range byStart {
		if b.To.Before(b.From) {
			wrong = append(wrong, fmt.Sprintf("ends before it begins: %v", b))
		}
		if i > 0 {
			a := byStart[i-1]
			if last.To.After(b.From) {
				wrong = append(wrong, fmt.Sprintf("two believers: %v and %v", last, b))
			}
			if b.Token <= a.Token {
				wrong = append(wrong, fmt.Sprintf("token does not rise: %v, then %v", a, b))
			}
			if b.Term <= a.Term && b.Bucket == a.Bucket {
				wrong = append(wrong, fmt.Sprintf("term does not rise: %v, then %v", a, b))
			}
		}
		if i == 0 || b.To.After(last.To) {
			last = b
		}
	}
	return wrong
}

// Leaderless returns a violation for each time in healed after which there was no leader for longer than
// bound.
func Leaderless(history []LeaderPeriod, healed []time.Time, bound time.Duration) (wrong []string) {
	for _, at := range healed {
		leads := func(b LeaderPeriod) bool { return !b.From.After(at.Add(bound)) && b.To.After(at) }
		if !slices.ContainsFunc(history, leads) {
			wrong = append(wrong, fmt.Sprintf("nobody led within %v of %s", bound, at.Format("15:04:05.000")))
		}
	}
	return wrong
}
