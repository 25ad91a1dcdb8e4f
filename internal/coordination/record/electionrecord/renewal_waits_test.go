package electionrecord

import (
	"testing"
	"testing/synctest"
	"time"
)

func TestRenewalWaitIsSharedUntilItExpires(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const usual, long = 3 * time.Second, 9 * time.Second
		waits := renewalWaits{byRecoveryTime: map[time.Duration]renewalWait{}}
		for _, step := range []struct {
			name                      string
			recoveryTime, after, want time.Duration
		}{
			{name: "the first job", recoveryTime: usual, want: usual},
			{name: "a job during the wait", recoveryTime: usual, after: time.Second, want: 2 * time.Second},
			{name: "a job after the wait", recoveryTime: usual, after: 4 * time.Second},
			{name: "the clean-up continues", recoveryTime: usual, after: 2 * time.Second},
			{name: "a process with a longer lease", recoveryTime: long, want: long},
			{name: "a later outage", recoveryTime: usual, after: 4 * time.Second, want: usual},
		} {
			time.Sleep(step.after)
			if got := waits.remaining(t.Context(), step.recoveryTime); got != step.want {
				t.Errorf("%s: the wait is %v, want %v", step.name, got, step.want)
			}
		}
	})
}
