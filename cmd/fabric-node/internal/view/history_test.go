package view

import (
	"testing"
	"time"
)

func TestSinceFlag(t *testing.T) {
	now := time.Now()
	for text, want := range map[string]time.Duration{
		"90m": 90 * time.Minute,
		"7d":  7 * 24 * time.Hour,
		now.Add(-3 * time.Hour).Format(time.RFC3339): 3 * time.Hour,
		now.Add(-time.Minute).Format(time.TimeOnly):  time.Minute,
	} {
		var since sinceFlag
		if err := since.Set(text); err != nil || (time.Duration(since)-want).Abs() > 30*time.Second {
			t.Errorf("--since %s is %v, %v, want %v", text, time.Duration(since), err, want)
		}
	}
	for _, text := range []string{"", "yesterday", "25:00"} {
		if err := new(sinceFlag).Set(text); err == nil {
			t.Errorf("--since %q is accepted", text)
		}
	}
}
