package election

import (
	"fmt"
	"time"
)

// maxPeriodLength is how far periodStart looks back. A job of each 29 February can pause for eight
// years.
const maxPeriodLength = 20 * 365 * day

// nextTime returns the first time of s after the given one. The error is ErrNoTime if there is
// none, and wraps ErrConfig if s is faulty.
func nextTime(s Schedule, after time.Time) (time.Time, error) {
	next := s.Next(after.UTC())
	switch {
	case next.IsZero():
		return next, ErrNoTime
	case !next.After(after):
		return next, fmt.Errorf("%w: Next(%v) is %v", ErrConfig, after, next)
	}
	return next, nil
}

// periodStart returns the start of the period that contains at: the last time of s that is not
// after at. If s has no such time, or is an interval without fixed times, the period starts at at.
func periodStart(s Schedule, at time.Time) time.Time {
	at = at.UTC()
	end := s.Next(at)
	hasPassed := func(t time.Time) bool { return !t.IsZero() && !t.After(at) }

	// A schedule only looks ahead, so double the distance until it includes a time, and walk
	// forward from there.
	for back := time.Millisecond; back < maxPeriodLength; back *= 2 {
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

// previousTime returns the start of the period that ends at end, or else of the one that contains
// end.
func previousTime(s Schedule, end time.Time) time.Time {
	end = end.UTC()
	start := periodStart(s, end.Add(-time.Nanosecond))
	if s.Next(start).Equal(end) {
		return start
	}

	// An interval without fixed times has periods of one length.
	if next := s.Next(end); next.After(end) {
		if earlier := end.Add(-next.Sub(end)); s.Next(earlier).Equal(end) {
			return earlier
		}
	}
	return start
}
