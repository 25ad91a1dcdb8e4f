package cli

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/natsfabric/natsfabric/consume"
)

func TestParseStart(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		for text, want := range map[string]consume.Start{
			"7":     {Sequence: 7},
			"90m":   {At: time.Now().Add(-90 * time.Minute)},
			"7d":    {At: time.Now().Add(-7 * 24 * time.Hour)},
			"1d12h": {At: time.Now().Add(-36 * time.Hour)},
			"new":   {New: true},

			"1999-12-24 18:00": {At: time.Date(1999, 12, 24, 18, 0, 0, 0, time.Local)},
		} {
			if got, err := ParseStart("--from", text); got != want || err != nil {
				t.Errorf("ParseStart(%q) = %+v, %v, want %+v", text, got, err, want)
			}
		}
		for _, text := range []string{"0d", "-7d", "d", "1:30", "1999-12-24 18:00:00 XQT"} {
			if got, err := ParseStart("--from", text); err == nil {
				t.Errorf("ParseStart(%q) = %+v, want an error", text, got)
			}
		}
	})
}
