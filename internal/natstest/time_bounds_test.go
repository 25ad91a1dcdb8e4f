package natstest

import (
	"context"
	"testing"
	"time"
)

// An outcomeRecorder is a test that has already ended, and that records its outcome.
type outcomeRecorder struct {
	testing.TB
	outcome string
	cleanup func()
}

func (r *outcomeRecorder) Errorf(string, ...any) { r.outcome = "failed" }
func (r *outcomeRecorder) Skip(...any)           { r.outcome = "skipped" }
func (r *outcomeRecorder) Failed() bool          { return r.outcome == "failed" }
func (r *outcomeRecorder) Cleanup(f func())      { r.cleanup = f }

func (r *outcomeRecorder) Context() context.Context {
	ctx, cancel := context.WithCancel(r.TB.Context())
	cancel()
	return ctx
}

func TestTimeBounds(t *testing.T) {
	const idle, busy = 100 * time.Microsecond, 5 * time.Millisecond
	for name, tt := range map[string]struct {
		delay, stall         time.Duration
		missed, otherFailure bool
		want                 string
	}{
		"missed on an idle machine":  {delay: idle, missed: true, want: "failed"},
		"missed on a busy machine":   {delay: busy, missed: true, want: "skipped"},
		"missed after a stall":       {delay: idle, stall: time.Second, missed: true, want: "skipped"},
		"missed after a short stall": {delay: idle, stall: 50 * time.Millisecond, missed: true, want: "failed"},
		"met on a busy machine":      {delay: busy, want: "passed"},
		"beside another failure":     {delay: busy, missed: true, otherFailure: true, want: "failed"},
	} {
		test := &outcomeRecorder{TB: t, outcome: "passed"}
		bounds := WatchTimeBounds(test)
		bounds.mu.Lock()
		for range 1000 {
			bounds.delays.add(tt.delay)
		}
		bounds.delays.add(tt.stall)
		bounds.mu.Unlock()

		if tt.missed {
			bounds.Missed("too late")
		}
		if tt.otherFailure {
			test.Errorf("two leaders")
		}
		test.cleanup()
		if test.outcome != tt.want {
			t.Errorf("%s: %s, want %s", name, test.outcome, tt.want)
		}
	}
}
