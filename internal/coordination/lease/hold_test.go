package lease

import (
	"context"
	"errors"
	"strings"
	"testing"
	"testing/synctest"
	"time"
)

func TestLapseNamesAStepOfTheClock(t *testing.T) {
	for _, tt := range []struct {
		step, grace time.Duration
		want        string // "" if the clock must not be named
	}{
		{step: 0},
		{step: time.Millisecond},
		{step: -time.Hour},
		{step: 6 * time.Second, want: "clock stepped forward by 6s"},
		{step: 3 * time.Second, grace: time.Second, want: "clock stepped forward by 3s"},
	} {
		synctest.Test(t, func(t *testing.T) {
			clock := Clock(func() time.Duration { return 0 })
			sent := clock.Now()
			sent.wall = sent.wall.Add(-tt.step)
			ctx := newHold(t.Context(), 1, 5*time.Second, clock, sent).Context(tt.grace)
			<-ctx.Done()

			cause := context.Cause(ctx)
			named := strings.Contains(cause.Error(), "clock")
			if !errors.Is(cause, ErrLost) || named != (tt.want != "") || !strings.Contains(cause.Error(), tt.want) {
				t.Errorf("step of %v: the cause is %q, want ErrLost with %q", tt.step, cause, tt.want)
			}
		})
	}
}

func TestLapseNamesTheCPUUnlessItKnowsAnotherCause(t *testing.T) {
	for name, tt := range map[string]struct {
		cause lapseError
		want  bool
	}{
		"no attempt has failed yet": {want: true},
		"a reply is overdue":        {cause: lapseError{renewErr: errNoReplyYet}, want: true},
		"the server has refused":    {cause: lapseError{renewErr: errors.New("refused")}},
		"the clock has stepped":     {cause: lapseError{clockStep: time.Minute}},
	} {
		if got := strings.Contains(tt.cause.Error(), "short of CPU"); got != tt.want {
			t.Errorf("%s: %q names the CPU: got %v, want %v", name, tt.cause.Error(), got, tt.want)
		}
	}
}
