package election

import (
	"fmt"
	"time"

	"github.com/natsfabric/natsfabric/internal/coordination/period"
)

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

// previousTime returns the start of the period that ends at end, or else of the one that contains
// end.
func previousTime(s Schedule, end time.Time) time.Time {
	end = end.UTC()
	start := period.Start(s, end.Add(-time.Nanosecond))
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
