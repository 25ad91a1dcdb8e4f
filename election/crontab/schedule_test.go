package crontab

import (
	"testing"
	"time"
	_ "time/tzdata"
)

// The dates are in the past, so that new time zone data does not change them.
func TestNextWhenTheClockChanges(t *testing.T) {
	const layout = "2006-01-02 15:04 -0700"
	for _, tt := range []struct {
		schedule string
		times    []string // consecutive
	}{
		{"Europe/Berlin 30 2 * * *", []string{"03-30 02:30 +0100", "03-31 03:30 +0200", "04-01 02:30 +0200"}},
		{"Europe/Berlin 30 2 * * *", []string{"10-26 02:30 +0200", "10-27 02:30 +0200", "10-28 02:30 +0100"}},
		{"Europe/Berlin 0 3 * * *", []string{"10-26 03:00 +0200", "10-27 03:00 +0100"}},
		{"America/New_York 0 2 * * *", []string{"03-09 02:00 -0500", "03-10 03:00 -0400", "03-11 02:00 -0400"}},
		{"America/New_York 0 1 * * *", []string{"11-02 01:00 -0400", "11-03 01:00 -0400", "11-04 01:00 -0500"}},

		// This clock shifts by half an hour.
		{"Australia/Lord_Howe 15 2 * * *", []string{"10-05 02:15 +1030", "10-06 02:45 +1100", "10-07 02:15 +1100"}},
		{"Australia/Lord_Howe 45 1 * * *", []string{"04-06 01:45 +1100", "04-07 01:45 +1100", "04-08 01:45 +1030"}},
		{"Australia/Lord_Howe 0 2 * * *", []string{"04-06 02:00 +1100", "04-07 02:00 +1030"}},

		// These clocks change at midnight.
		{"America/Havana @daily", []string{"03-09 00:00 -0500", "03-10 01:00 -0400", "03-11 00:00 -0400"}},
		{"America/Havana @daily", []string{"11-02 00:00 -0400", "11-03 00:00 -0400", "11-04 00:00 -0500"}},
		{"America/Santiago 30 0 * * *", []string{"09-07 00:30 -0400", "09-08 01:30 -0300", "09-09 00:30 -0300"}},
		{"America/Santiago 30 23 * * *", []string{"04-05 23:30 -0300", "04-06 23:30 -0300", "04-07 23:30 -0400"}},

		// Only a schedule for every hour is due in the repeated one.
		{"Europe/Berlin 30 * * * *", []string{"10-27 02:30 +0200", "10-27 02:30 +0100", "10-27 03:30 +0100"}},
		{"Europe/Berlin @hourly", []string{"10-27 02:00 +0200", "10-27 02:00 +0100"}},
		{"Europe/Berlin */15 0-6 * * *", []string{"10-27 02:45 +0200", "10-27 03:00 +0100"}},
	} {
		s, err := Parse("CRON_TZ=" + tt.schedule)
		if err != nil {
			t.Fatal(err)
		}
		var times []time.Time
		for _, text := range tt.times {
			at, err := time.Parse(layout, "2024-"+text)
			if err != nil {
				t.Fatal(err)
			}
			times = append(times, at.UTC())
		}

		// A host may start at any time between two runs.
		for i, want := range times[1:] {
			for at := times[i]; at.Before(want); at = at.Add(10 * time.Minute) {
				if got := s.Next(at); !got.Equal(want) {
					t.Errorf("%s: Next(%v) = %v, want %v", tt.schedule, at, got, want)
					break
				}
			}
		}
	}
}

func TestNextKeepsTheLocation(t *testing.T) {
	for _, expression := range []string{"@daily", "TZ=Asia/Tokyo 0 3 * * *", "TZ=Asia/Tokyo @every 1h"} {
		s, err := Parse(expression)
		if err != nil {
			t.Fatal(err)
		}
		for _, want := range []*time.Location{time.UTC, time.FixedZone("west", -3600)} {
			if got := s.Next(time.Now().In(want)).Location(); got != want {
				t.Errorf("%q: got the location %v, want %v", expression, got, want)
			}
		}
	}
}
