package election

import (
	"testing"
	"time"
	_ "time/tzdata"

	"github.com/natsfabric/natsfabric/election/crontab"
	"github.com/natsfabric/natsfabric/internal/coordination/period"
)

func TestPeriodStartAndPreviousTime(t *testing.T) {
	for name, tt := range map[string]struct {
		expression, at  string
		start, previous string
	}{
		"within a day":      {"@daily", "2027-03-10T15:00:00Z", "2027-03-10T00:00:00Z", "2027-03-10T00:00:00Z"},
		"at a time":         {"@daily", "2027-03-10T00:00:00Z", "2027-03-10T00:00:00Z", "2027-03-09T00:00:00Z"},
		"over a weekend":    {"*/15 8-18 * * 1-5", "2027-03-08T08:00:00Z", "2027-03-08T08:00:00Z", "2027-03-05T18:45:00Z"},
		"each leap day":     {"0 0 29 2 *", "2027-03-10T00:00:00Z", "2024-02-29T00:00:00Z", "2024-02-29T00:00:00Z"},
		"a day of 23 hours": {"CRON_TZ=Europe/Berlin @daily", "2027-03-29T00:00:00+02:00", "2027-03-29T00:00:00+02:00", "2027-03-28T00:00:00+01:00"},
		"a day of 25 hours": {"CRON_TZ=Europe/Berlin 30 2 * * *", "2027-11-01T02:30:00+01:00", "2027-11-01T02:30:00+01:00", "2027-10-31T02:30:00+02:00"},
		"no fixed times":    {"@every 90s", "2027-03-10T15:00:07Z", "2027-03-10T15:00:07Z", "2027-03-10T14:58:37Z"},
	} {
		schedule, err := crontab.Parse(tt.expression)
		if err != nil {
			t.Fatal(err)
		}
		parse := func(text string) time.Time {
			at, err := time.Parse(time.RFC3339, text)
			if err != nil {
				t.Fatal(err)
			}
			return at
		}

		if got := period.Start(schedule, parse(tt.at)); !got.Equal(parse(tt.start)) {
			t.Errorf("%s: period.Start(%q, %s) = %v, want %s", name, tt.expression, tt.at, got, tt.start)
		}
		if got := previousTime(schedule, parse(tt.at)); !got.Equal(parse(tt.previous)) {
			t.Errorf("%s: previousTime(%q, %s) = %v, want %s", name, tt.expression, tt.at, got, tt.previous)
		}
	}
}

// The period that period.Start finds for an interval begins at a multiple of that interval.
func FuzzPeriodStart(f *testing.F) {
	f.Add(uint32(60), uint32(1_800_000_030))
	f.Add(uint32(7*86400), uint32(1_800_000_000))
	f.Fuzz(func(t *testing.T, seconds, unix uint32) {
		length := time.Duration(seconds%(366*86400)+1) * time.Second
		at := time.Unix(int64(unix), 0)
		if got, want := period.Start(Every(length), at), at.Truncate(length); !got.Equal(want) {
			t.Errorf("period.Start(%v, %v) = %v, want %v", length, at, got, want)
		}
	})
}
