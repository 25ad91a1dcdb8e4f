package balance

import (
	"context"
	"errors"
	"log/slog"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/natsfabric/natsfabric/internal/natstest"
)

var errWork = errors.New("the database is down")

func TestRestartRepeatsOnlyTheCallThatReturned(t *testing.T) {
	for name, result := range map[string]error{"error": errWork, "nil": nil} {
		natstest.RunBubble(t, name, func(t *testing.T, s *natstest.Server) {
			var logged, attempts atomic.Int32
			cfg := Config{Partitions: 3, Mode: StrictIndex, Restart: true, Logger: countLogs(&logged, "will be restarted")}
			var previous context.Context
			a := startRun(t, s, "a", cfg, func(ctx context.Context, task *Task) error {
				if task.Index() != 1 || attempts.Add(1) > 4 {
					return untilCanceled(ctx, task)
				}
				if previous != nil && previous.Err() == nil {
					t.Error("the context of the previous call has not ended")
				}
				previous = ctx
				return result
			})

			time.Sleep(2 * time.Second)
			a.check(t, 7, "0/3", "1/3", "2/3")
			if got := logged.Load(); result == nil && got != 0 || result != nil && got != 4 {
				t.Errorf("%d failures were logged for four calls that returned %v", got, result)
			}
		})
	}
}

// countLogs returns a logger that counts the messages that contain text.
func countLogs(count *atomic.Int32, text string) *slog.Logger {
	return natstest.OnLog(func(r slog.Record) {
		if strings.Contains(r.Message, text) {
			count.Add(1)
		}
	})
}

func TestRestartBacksOff(t *testing.T) {
	natstest.FakeTime(t, func(t *testing.T) {
		const longCall = 9 // it runs for long enough to reset the backoff
		wantMillis := []int64{0, 100, 200, 400, 800, 1600, 3200, 6400, 10_000, 10_000, 100, 200}
		ctx, cancel := context.WithCancel(t.Context())
		defer cancel()

		call, returned := 0, time.Now()
		err := RunStatic(ctx, 0, 1, 1, Config{Restart: true}, func(context.Context, *Task) error {
			if got, want := time.Since(returned).Milliseconds(), wantMillis[call]; got < want || got > want*5/4 {
				t.Errorf("call %d came after %d ms, want %d plus jitter", call, got, want)
			}
			switch call {
			case longCall:
				time.Sleep(11 * time.Second)
			case len(wantMillis) - 1:
				cancel()
			}
			call++
			returned = time.Now()
			return errWork
		})
		if !errors.Is(err, context.Canceled) {
			t.Errorf("RunStatic = %v, want context.Canceled", err)
		}
	})
}

func TestRestartThrottlesItsLog(t *testing.T) {
	natstest.FakeTime(t, func(t *testing.T) {
		var failed, lines, reported atomic.Int64
		log := natstest.OnLog(func(r slog.Record) {
			count := int64(1)
			for attr := range r.Attrs {
				if attr.Key == "failures" {
					count = attr.Value.Int64()
				}
			}
			lines.Add(1)
			reported.Add(count)
		})
		RunStatic(within(t, 25*time.Second), 0, 1024, 1024, Config{Restart: true, Logger: log}, func(context.Context, *Task) error {
			failed.Add(1)
			return errWork
		})
		if lines.Load() > 33 || reported.Load() != failed.Load() {
			t.Errorf("%d lines report %d failures, want at most 33 for %d", lines.Load(), reported.Load(), failed.Load())
		}
	})
}

func TestRestartDoesNotRepeatPanic(t *testing.T) {
	got, _ := recovered(func() {
		RunStatic(t.Context(), 0, 1, 1, Config{Restart: true}, func(context.Context, *Task) error { panic(errWork) })
	}).(error)
	if !errors.Is(got, errWork) {
		t.Errorf("RunStatic panicked with %v, want %v", got, errWork)
	}
}

func TestRunNamesRestartWhenItsCallsEndIt(t *testing.T) {
	for _, result := range []error{nil, errWork} {
		var logged atomic.Int32
		cfg := Config{Logger: countLogs(&logged, "Config.Restart")}
		err := RunStatic(t.Context(), 0, 1, 1, cfg, func(context.Context, *Task) error { return result })
		if !errors.Is(err, result) || logged.Load() != 1 {
			t.Errorf("RunStatic = %v after %d hints, want %v after one", err, logged.Load(), result)
		}
	}
}
