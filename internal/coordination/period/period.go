// Package period finds the period of a schedule that contains a given time. A job's hosts use it to
// complete a reset, and the command to say in advance where the job will continue.
package period

import "time"

// maxLength is how far Start looks back. A job of each 29 February can pause for eight years.
const maxLength = 20 * 365 * 24 * time.Hour

// A Schedule returns its first time after t, or the zero time if it has none.
type Schedule interface {
	Next(t time.Time) time.Time
}

// Start returns the start of the period that contains at: the last time of s that is not
// after at. If s has no such time, or is an interval without fixed times, the period starts at at.
func Start(s Schedule, at time.Time) time.Time {
	at = at.UTC()
	end := s.Next(at)
	hasPassed := func(t time.Time) bool { return !t.IsZero() && !t.After(at) }

	// A schedule only looks ahead, so double the distance until it includes a time, and walk
	// forward from there.
	for back := time.Millisecond; back < maxLength; back *= 2 {
		start := s.Next(at.Add(-back))
		if !hasPassed(start) {
			continue
		}
		next := s.Next(start)
		for hasPassed(next) && next.After(start) {
			start, next = next, s.Next(next)
		}
		if next.Equal(end) {
			return start
		}
		break
	}

	// The intervals of cron count in whole seconds, and so do the variables of a command.
	if whole := at.Truncate(time.Second); s.Next(whole).Equal(end) {
		return whole
	}
	return at
}
