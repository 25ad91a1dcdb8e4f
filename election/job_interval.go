package election

import (
	"fmt"
	"time"
)

// Every returns the [Schedule] that is due at each multiple of d, so that [Election.Each] needs no cron library for an
// interval. The times do not depend on when a process starts or a run ends, so they are the same on every host and after
// every restart. If d divides a day, they count from midnight UTC: Every(15*time.Minute) is due on the hour, at a quarter
// past, and so on. The first run is therefore up to d after the first call of Each.
//
// d must be positive. Otherwise Each returns an error that wraps [ErrConfig].
func Every(d time.Duration) Schedule { return interval(d) }

// An interval is the schedule that Every returns.
type interval time.Duration

// Next returns the first multiple of the interval after t, or the zero time if the interval is not positive.
func (i interval) Next(t time.Time) time.Time {
	if i <= 0 {
		return time.Time{}
	}
	return t.Truncate(time.Duration(i)).Add(time.Duration(i))
}

// String returns the text by which processes compare their schedules. It differs from the "@every" of cron libraries,
// because that interval counts from the last run.
func (i interval) String() string { return "every " + time.Duration(i).String() }

// checkSchedule returns an error that wraps ErrConfig if s cannot be followed.
func checkSchedule(s Schedule) error {
	if s == nil {
		return fmt.Errorf("%w: the schedule is nil", ErrConfig)
	}
	if i, ok := s.(interval); ok && i <= 0 {
		return fmt.Errorf("%w: the interval of Every must be positive, and is %v", ErrConfig, time.Duration(i))
	}
	return nil
}
