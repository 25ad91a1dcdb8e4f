package consume

import (
	"context"
	"slices"
	"testing"
	"time"

	"github.com/natsfabric/natsfabric/internal/base/pause"
	"github.com/natsfabric/natsfabric/internal/natstest"
)

func TestLateSavesWarnOnceInTenMinutes(t *testing.T) {
	began := time.Date(2030, 1, 1, 0, 0, 0, 0, time.UTC)
	var d lateSaveDetector
	if d.noteWait(began, time.Second) {
		t.Error("got a warning before the first round of saves")
	}

	d.noteRound(began, time.Second)
	var got []time.Duration
	for age := time.Duration(0); age < 15*time.Minute; age += time.Second {
		if d.noteWait(began.Add(age), time.Second) {
			got = append(got, age)
		}
	}
	if want := []time.Duration{7 * time.Second, 10*time.Minute + 7*time.Second}; !slices.Equal(got, want) {
		t.Errorf("got warnings after %v, want %v", got, want)
	}
}

func TestLateSavesNameTheCPU(t *testing.T) {
	natstest.Medium(t)
	const longWait, slowWrite = 600 * time.Millisecond, 200 * time.Millisecond
	for name, tt := range map[string]struct {
		wait, writeTime time.Duration
		saveEvery       time.Duration
		want            int64
	}{
		"saves are late, and the CPU is short": {wait: longWait, writeTime: slowWrite, want: 1},
		"the same saves, with enough CPU":      {writeTime: slowWrite},
		"saves keep up":                        {wait: longWait},
		"saves are meant to be rare":           {wait: longWait, saveEvery: 20 * time.Second},
	} {
		t.Run(name, func(t *testing.T) {
			withFixture(t, func(t *testing.T, b *fixture) {
				b.publish(1200, 200)
				var warnings cpuWarnings
				m := b.member("a", Config{Workers: DefaultWorkers, SaveEvery: tt.saveEvery, Logger: warnings.logger()})
				m.measureWait = func() time.Duration { return tt.wait }
				if tt.writeTime > 0 {
					b.s.SlowDisk(natstest.BucketWrites, tt.writeTime)
				}

				_ = m.Handle(natstest.Within(t, time.Minute), func(ctx context.Context, _ *Message) error {
					return pause.For(ctx, 3*time.Second)
				})
				if got := warnings.lateSaves.Load(); got != tt.want {
					t.Errorf("got %d warnings, want %d", got, tt.want)
				}
			})
		})
	}
}
