package cli

import (
	"errors"
	"fmt"
	"regexp"
	"slices"
	"strings"
	"time"
)

const day = 24 * time.Hour

// A timeKind says in which form a time was typed.
type timeKind int

const (
	kindAge       timeKind = iota // 90m, or now
	kindInstant                   // 2026-12-24T18:00:00Z
	kindDate                      // 2026-12-24
	kindDateTime                  // 2026-12-24 18:00
	kindTimeOfDay                 // 18:00
)

// timeLayouts are tried in order. Each layout with seconds also accepts a fraction of a second.
var timeLayouts = []struct {
	layout string
	kind   timeKind
}{
	{"2006-01-02 15:04:05Z07:00", kindInstant},
	{"2006-01-02 15:04Z07:00", kindInstant},
	{"2006-01-02 15:04:05 -0700", kindInstant}, // how a zone without an abbreviation is printed
	{"2006-01-02 15:04:05 -07", kindInstant},
	{time.DateTime, kindDateTime},
	{"2006-01-02 15:04", kindDateTime},
	{time.DateOnly, kindDate},
	{time.TimeOnly, kindTimeOfDay},
	{"15:04", kindTimeOfDay},
}

var (
	dateBeforeT      = regexp.MustCompile(`^(\d{4}-\d\d-\d\d)T`)
	zoneAbbreviation = regexp.MustCompile(` [A-Za-z]{3,5}$`)
)

// ErrNoZone is the error of [Time.Resolve] for a time that needs a zone, if the caller has none.
var ErrNoZone = errors.New("the time has no offset")

// A Time is a point in time as a user has typed it. Which instant it means may depend on a clock
// and a time zone that a command learns only later.
type Time struct {
	kind         timeKind
	age          time.Duration
	at           time.Time // the instant, or else the reading of a wall clock as if that were UTC
	abbreviation string    // of the zone, such as CET; only with kindDateTime
}

// ParseTime parses "now", a positive age such as 3d, a time of day, a date, or a date with a time.
// The last may have an offset as in RFC 3339, or the abbreviation of a zone as commands print it.
func ParseTime(text string) (_ Time, ok bool) {
	if text == "now" {
		return Time{kind: kindAge}, true
	}
	if age, err := ParseDuration(text); err == nil {
		return Time{kind: kindAge, age: age}, age > 0
	}

	// Package time would take an abbreviation that it does not know for UTC.
	suffix := zoneAbbreviation.FindString(text)
	text = dateBeforeT.ReplaceAllString(strings.TrimSuffix(text, suffix), "$1 ")
	for _, form := range timeLayouts {
		at, err := time.Parse(form.layout, text)
		switch {
		case err != nil:
			continue
		case at.IsZero(): // a program has printed a time that was not set
			return Time{}, false
		case suffix != "" && form.kind != kindDateTime:
			return Time{}, false
		case suffix == " UTC" || suffix == " GMT":
			return Time{kind: kindInstant, at: at}, true
		}
		return Time{kind: form.kind, at: at, abbreviation: strings.TrimSpace(suffix)}, true
	}
	return Time{}, false
}

// IsTimeOfDay reports whether t has no date. A command that changes something refuses such a time,
// because 1:30 may be meant as an age, and its day depends on when the command runs.
func (t Time) IsTimeOfDay() bool { return t.kind == kindTimeOfDay }

// Resolve returns the instant that t means. An age counts back from now, and a time of day is its
// most recent occurrence. A time without an offset is read in zone, and fails with [ErrNoZone] if
// zone is nil. An abbreviation must be that of zone or of now's location, in which the command
// prints times. Resolve does not guess: it fails for a time that the clock skips or repeats.
func (t Time) Resolve(now time.Time, zone *time.Location) (time.Time, error) {
	switch {
	case t.kind == kindAge:
		return now.Add(-t.age), nil
	case t.kind == kindInstant:
		return t.at, nil
	case t.abbreviation != "":
		return t.resolveAbbreviation(now.Location(), zone)
	case zone == nil:
		return time.Time{}, ErrNoZone
	case t.kind == kindDate:
		return startOfDay(t.at, zone), nil
	case t.kind == kindTimeOfDay:
		return lastOccurrence(t.at, now.In(zone)), nil
	}

	instants := instantsOf(t.at, zone)
	if len(instants) == 0 {
		return time.Time{}, errors.New("the clock skips this time when it changes: use an earlier or a later one")
	}
	return onlyInstant(instants)
}

func (t Time) resolveAbbreviation(zones ...*time.Location) (time.Time, error) {
	var instants []time.Time
	for _, zone := range zones {
		if zone == nil {
			continue
		}
		for _, at := range instantsOf(t.at, zone) {
			if name, _ := at.Zone(); name == t.abbreviation && !slices.ContainsFunc(instants, at.Equal) {
				instants = append(instants, at)
			}
		}
	}
	if len(instants) == 0 {
		return time.Time{}, fmt.Errorf("the offset of %s on this date is unknown here: write the offset, as in 2026-12-24T18:00:00+01:00", t.abbreviation)
	}
	return onlyInstant(instants)
}

func onlyInstant(instants []time.Time) (time.Time, error) {
	if len(instants) > 1 {
		return time.Time{}, fmt.Errorf("this can mean two times: write %s or %s", instants[0].Format(time.RFC3339), instants[1].Format(time.RFC3339))
	}
	return instants[0], nil
}

// instantsOf returns the instants at which the clocks of zone read wall, earliest first. Around a
// change of the clock, there are none or two.
func instantsOf(wall time.Time, zone *time.Location) (instants []time.Time) {
	for _, near := range []time.Time{wall.Add(-day), wall.Add(day)} {
		_, offset := near.In(zone).Zone()
		at := wall.Add(-time.Duration(offset) * time.Second).In(zone)
		if _, actual := at.Zone(); actual == offset && !slices.ContainsFunc(instants, at.Equal) {
			instants = append(instants, at)
		}
	}
	return instants
}

// startOfDay returns the first instant of date in zone.
func startOfDay(date time.Time, zone *time.Location) time.Time {
	if instants := instantsOf(date, zone); len(instants) > 0 {
		return instants[0]
	}

	// The clock skips this midnight, so the day begins with that change.
	_, change := date.Add(-day).In(zone).ZoneBounds()
	return change
}

// lastOccurrence returns the last instant up to now at which the clocks of now's location read the
// time of day of clock.
func lastOccurrence(clock, now time.Time) time.Time {
	wall := time.Date(now.Year(), now.Month(), now.Day(), clock.Hour(), clock.Minute(), clock.Second(), 0, time.UTC)
	for ; ; wall = wall.Add(-day) {
		for _, at := range slices.Backward(instantsOf(wall, now.Location())) {
			if !at.After(now) {
				return at
			}
		}
	}
}
