package cli

import (
	"cmp"
	"strings"
	"testing"
	"time"
	_ "time/tzdata"

	"github.com/natsfabric/natsfabric/internal/natstest"
)

func TestTime(t *testing.T) {
	const (
		newYork = "America/New_York"
		noZone  = ""
	)
	for name, tt := range map[string]struct {
		text, zone string
		local      string // the zone of the command; by default Berlin
		want       string // the instant, or a part of the error
	}{
		"now":                          {text: "now", want: "2027-01-10T12:00:00Z"},
		"an age with days":             {text: "1d12h", want: "2027-01-09T00:00:00Z"},
		"RFC 3339":                     {text: "2027-01-06T00:00:00.5+05:30", zone: newYork, want: "2027-01-05T18:30:00.5Z"},
		"an offset without seconds":    {text: "2027-01-06T00:00Z", zone: newYork, want: "2027-01-06T00:00:00Z"},
		"a date":                       {text: "2027-01-06", zone: newYork, want: "2027-01-06T05:00:00Z"},
		"a date and a time":            {text: "2027-01-06 03:12", zone: newYork, want: "2027-01-06T08:12:00Z"},
		"the same with a T":            {text: "2026-07-06T03:12:30", zone: newYork, want: "2026-07-06T07:12:30Z"},
		"a time of day that has been":  {text: "06:30", zone: newYork, want: "2027-01-10T11:30:00Z"},
		"a time of day still to come":  {text: "07:00:01", zone: newYork, want: "2027-01-09T12:00:01Z"},
		"a date without a zone":        {text: "2027-01-06", zone: noZone, want: "no offset"},
		"the command's abbreviation":   {text: "2027-01-06 06:00:00 CET", zone: newYork, want: "2027-01-06T05:00:00Z"},
		"the same without a zone":      {text: "2027-01-06 06:00:00 CET", zone: noZone, want: "2027-01-06T05:00:00Z"},
		"the zone's abbreviation":      {text: "2027-01-06 00:00:00 EST", zone: newYork, want: "2027-01-06T05:00:00Z"},
		"an abbreviation of both":      {text: "2027-01-06 06:00:00 CET", zone: "Europe/Paris", want: "2027-01-06T05:00:00Z"},
		"UTC":                          {text: "2027-01-06 05:00:00 UTC", zone: newYork, want: "2027-01-06T05:00:00Z"},
		"hours as the abbreviation":    {text: "2027-01-06 02:00:00 -03", want: "2027-01-06T05:00:00Z"},
		"minutes in the abbreviation":  {text: "2027-01-06 10:45:00 +0545", want: "2027-01-06T05:00:00Z"},
		"an unknown abbreviation":      {text: "2027-01-06 00:00:00 PST", zone: newYork, want: "offset of PST"},
		"summer time in winter":        {text: "2027-01-06 00:00:00 EDT", zone: newYork, want: "offset of EDT"},
		"an abbreviation of two zones": {text: "2027-01-06 00:00:00 CST", zone: "America/Chicago", local: "Asia/Shanghai", want: "+08:00 or 2027-01-06T00:00:00-06:00"},
		"a skipped time":               {text: "2026-03-08 02:30", zone: newYork, want: "skips"},
		"a repeated time":              {text: "2026-11-01 01:30", zone: newYork, want: "-04:00 or 2026-11-01T01:30:00-05:00"},
		"the same with its zone":       {text: "2026-11-01 01:30:00 EST", zone: newYork, want: "2026-11-01T06:30:00Z"},
		"a skipped midnight":           {text: "2026-09-06", zone: "America/Santiago", want: "2026-09-06T04:00:00Z"},
		"a repeated midnight":          {text: "2026-11-01", zone: "America/Havana", want: "2026-11-01T04:00:00Z"},
	} {
		t.Run(name, func(t *testing.T) {
			var zone *time.Location
			if tt.zone != noZone {
				zone = natstest.Must(time.LoadLocation(tt.zone))(t)
			}
			local := natstest.Must(time.LoadLocation(cmp.Or(tt.local, "Europe/Berlin")))(t)
			now := time.Date(2027, 1, 10, 12, 0, 0, 0, time.UTC).In(local)

			parsed, ok := ParseTime(tt.text)
			if !ok {
				t.Fatalf("ParseTime refuses %q", tt.text)
			}
			at, err := parsed.Resolve(now, zone)

			got := at.UTC().Format(time.RFC3339Nano)
			if err != nil {
				got = err.Error()
			}
			if !strings.Contains(got, tt.want) {
				t.Errorf("%q in %q gives %q, want %q", tt.text, tt.zone, got, tt.want)
			}
		})
	}
}

func TestParseTimeRefuses(t *testing.T) {
	for _, text := range []string{
		"", "yesterday", "7", "0s", "-3d", "25:00", "2026-02-30", "24.12.2026", "0001-01-01T00:00:00Z",
		"2026-12-24 CET", "03:00 CET", "2026-12-24T00:00:00Z CET",
	} {
		if got, ok := ParseTime(text); ok {
			t.Errorf("ParseTime(%q) = %+v, want a refusal", text, got)
		}
	}
}

// Whatever a command prints as a time with its zone is read back as the same instant.
func FuzzPrintedTime(f *testing.F) {
	zones := []string{"UTC", "Europe/London", "America/Havana", "America/Santiago", "Asia/Kathmandu", "Australia/Lord_Howe", "Pacific/Guam"}
	for i := range zones {
		f.Add(uint8(i), uint32(time.Date(2026, 11, 1, 5, 30, 0, 0, time.UTC).Unix()))
	}
	f.Fuzz(func(t *testing.T, zone uint8, seconds uint32) {
		local := natstest.Must(time.LoadLocation(zones[int(zone)%len(zones)]))(t)
		want := time.Unix(int64(seconds), 0).In(local)
		text := want.Format(time.DateTime + " MST")

		parsed, ok := ParseTime(text)
		if !ok {
			t.Fatalf("ParseTime refuses %q", text)
		}
		if got, err := parsed.Resolve(want, time.UTC); err != nil || !got.Equal(want) {
			t.Errorf("%q gives %v, %v, want %v", text, got, err, want)
		}
	})
}
