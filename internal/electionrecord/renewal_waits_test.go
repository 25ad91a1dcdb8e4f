package electionrecord

import (
	"testing"
	"testing/synctest"
	"time"
)

func TestRenewalWaitIsSharedUntilItExpires(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		waits := renewalWaits{byInc: map[uint64]renewalWait{}}
		for _, step := range []struct {
			name        string
			inc         uint64
			after, want time.Duration
		}{
			{name: "the first job", inc: 1, want: 3 * time.Second},
			{name: "a job during the wait", inc: 1, after: time.Second, want: 2 * time.Second},
			{name: "a job after the wait", inc: 1, after: 4 * time.Second},
			{name: "the clean-up continues", inc: 1, after: 2 * time.Second},
			{name: "another process", inc: 2, want: 3 * time.Second},
			{name: "a later outage", inc: 1, after: 4 * time.Second, want: 3 * time.Second},
		} {
			time.Sleep(step.after)
			f := Follower{FollowerRecord: FollowerRecord{Inc: step.inc}, recoveryTime: 3 * time.Second}
			if got := waits.remaining(t.Context(), f); got != step.want {
				t.Errorf("%s: the wait is %v, want %v", step.name, got, step.want)
			}
		}
	})
}
