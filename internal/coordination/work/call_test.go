package work

import "testing"

func TestCallInFindsTheInnermostRunningFunction(t *testing.T) {
	jobCtx, job := NewOutcome(t.Context())
	stepCtx, step := NewOutcome(jobCtx)
	if call := CallIn(stepCtx); call == nil || call.outcome != step {
		t.Errorf("during the step: got %+v, want the step's call", call)
	}

	_ = step.Of(nil)
	if call := CallIn(stepCtx); call == nil || call.outcome != job {
		t.Errorf("after the step: got %+v, want the job's call", call)
	}

	_ = job.Of(nil)
	if call := CallIn(stepCtx); call != nil {
		t.Errorf("after the job: got %+v, want no call", call)
	}
}

// The job's context ends when the job returns, so a select finds both events.
func TestCallThatHasReturnedIsNotInterrupted(t *testing.T) {
	var tracker Tracker
	tracker.SetFinishTimeout(testFinishTimeout)
	for range 100 {
		scope := New(t.Context())
		ctx, outcome := NewOutcome(scope.Context())
		call := CallIn(ctx)
		_ = outcome.Of(nil)
		scope.Stop(nil)

		tracker.LingerInCall(call, t.Context(), errAsked)

		if err := call.Err(); err != nil {
			t.Fatalf("Err = %v, want nil", err)
		}
	}
}
