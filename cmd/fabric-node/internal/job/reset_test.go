package job

import (
	"errors"
	"slices"
	"testing"
	"time"

	"github.com/natsfabric/natsfabric/cmd/fabric-node/internal/cli"
	"github.com/natsfabric/natsfabric/election"
	"github.com/natsfabric/natsfabric/internal/natstest"
	"github.com/natsfabric/natsfabric/status"
)

func TestFirstPeriodOfAReset(t *testing.T) {
	covered := time.Date(2027, 1, 8, 12, 0, 0, 0, time.UTC)
	for name, tt := range map[string]struct {
		schedule, zone, from string
		wantFrom, wantTo     string // in UTC
	}{
		"a day in New York":       {"@daily", "America/New_York", "2027-01-06", "2027-01-06 05:00:00", "2027-01-07 05:00:00"},
		"a month in Chicago":      {"@monthly", "America/Chicago", "2026-11-01", "2026-11-01 05:00:00", "2026-12-01 06:00:00"},
		"an hour in Kolkata":      {"@hourly", "Asia/Kolkata", "2027-01-06", "2027-01-05 18:30:00", "2027-01-05 19:30:00"},
		"a time inside a period":  {"0 3 * * *", "UTC", "2027-01-06", "2027-01-05 03:00:00", "2027-01-06 03:00:00"},
		"election.Every":          {"every 24h0m0s", "", "2027-01-06", "2027-01-06 00:00:00", "2027-01-07 00:00:00"},
		"an interval of cron":     {"@every 1h0m0s", "", "2027-01-06T00:10Z", "2027-01-06 00:10:00", "2027-01-06 01:10:00"},
		"a partly covered period": {"@daily", "UTC", "2027-01-08T18:00", "2027-01-08 12:00:00", "2027-01-09 00:00:00"},
	} {
		job := &status.Job{Schedule: tt.schedule, TimeZone: tt.zone}
		schedule := storedSchedule(job)
		when := natstest.Must(parseResetTime(tt.from))(t)
		from := natstest.Must(when.Resolve(covered, zoneOf(job, schedule)))(t)

		got := firstPeriod(schedule, covered, from)

		if got.From.Format(time.DateTime) != tt.wantFrom || got.To.Format(time.DateTime) != tt.wantTo {
			t.Errorf("%s: --from %s begins with %v, want %s to %s", name, tt.from, got, tt.wantFrom, tt.wantTo)
		}
	}
}

func TestResetGuessesNoZone(t *testing.T) {
	date := natstest.Must(parseResetTime("2027-01-06"))(t)
	for _, schedule := range []string{"@every 24h0m0s", "main.weekly"} {
		job := &status.Job{Schedule: schedule}
		if got, err := date.Resolve(time.Now(), zoneOf(job, storedSchedule(job))); !errors.Is(err, cli.ErrNoZone) {
			t.Errorf("for the schedule %q, a date gives %v, %v, want ErrNoZone", schedule, got, err)
		}
	}
}

func TestBoundsShownAs(t *testing.T) {
	day := func(year, day int) time.Time { return time.Date(year, time.March, day, 0, 0, 0, 0, time.Local) }
	runs := []election.Run{
		{From: day(2025, 1), Due: day(2025, 2)},
		{From: day(2025, 2), Due: day(2026, 1)},
	}
	for text, want := range map[string][]time.Time{
		"Mar  2 00:00:00": {day(2025, 2)},
		"Mar  1 00:00:00": {day(2025, 1), day(2026, 1)},
		"Mar  3 00:00:00": nil,
	} {
		if got := boundsShownAs(runs, text); !slices.EqualFunc(got, want, time.Time.Equal) {
			t.Errorf("boundsShownAs(%q) = %v, want %v", text, got, want)
		}
	}
}
