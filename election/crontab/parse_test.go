package crontab

import (
	"strings"
	"testing"
)

func TestParseNormalizes(t *testing.T) {
	for expression, want := range map[string]string{
		"0 3 * * Monday":                "CRON_TZ=UTC 0 3 * * Mon",
		" TZ=Asia/Tokyo\t0 3 * * 5L\n":  "CRON_TZ=Asia/Tokyo 0 3 * * 5#L",
		`CRON_TZ="Asia/Tokyo" @yearly`:  "CRON_TZ=Asia/Tokyo @yearly",
		"CRON_TZ=Asia/Tokyo @every 60m": "@every 1h0m0s",
	} {
		if got, err := Parse(expression); err != nil || got.String() != want {
			t.Errorf("Parse(%q) = %v, %v; want %s", expression, got, err, want)
		}
	}
}

func TestParseRefuses(t *testing.T) {
	for expression, want := range map[string]string{
		"":                            "0 fields",
		"CRON_TZ=UTC":                 "0 fields",
		"CRON_TZ= @daily":             "is empty",
		"CRON_TZ=Local @daily":        "differ between the hosts",
		"CRON_TZ=Berlin @daily":       "time/tzdata",
		"TZ=UTC TZ=Asia/Tokyo @daily": "not a valid schedule",
		"@reboot":                     "not a valid schedule",
		"0 0 13 * 5":                  "days of the month and of the week",
		"0 0 30 2 *":                  "no future time",
	} {
		if _, err := Parse(expression); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("Parse(%q) = %v, want an error with %q", expression, err, want)
		}
	}
}
