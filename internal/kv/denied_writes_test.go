package kv

import (
	"log/slog"
	"testing"
	"time"

	"github.com/natsfabric/natsfabric/internal/natstest"
	"github.com/natsfabric/natsfabric/internal/protocol/bucketkey"
)

func TestWarningsOfDeniedWrites(t *testing.T) {
	natstest.FakeTime(t, func(t *testing.T) {
		warnings := 0
		b := New(nil, Config{Name: "b", Logger: natstest.OnLog(func(slog.Record) { warnings++ })})
		fence := b.prefix + bucketkey.Fence("crawl", "0")
		for i, step := range []struct {
			after       time.Duration
			subject     string
			times, want int
		}{
			{subject: b.api + verbAccount, times: 10},
			{subject: b.prefix + bucketkey.Lapse("a"), times: 10},
			{subject: b.prefix + bucketkey.Trial("a"), times: 10},
			{subject: b.prefix + bucketkey.RosterClaim(bucketkey.MembersRoster), times: 10},
			{subject: fence, times: maxQuietDenials},
			{subject: fence, times: 1, want: 1},
			{subject: fence, times: 1000},
			{after: denialWarningInterval, subject: fence, times: 1000, want: 1},
		} {
			time.Sleep(step.after)
			warnings = 0
			for range step.times {
				b.warnIfWritesDenied(step.subject, ErrPermission)
			}
			if warnings != step.want {
				t.Errorf("step %d, %s: got %d warnings, want %d", i, step.subject, warnings, step.want)
			}
		}
	})
}
