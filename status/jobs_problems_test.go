package status

import (
	"strings"
	"testing"
	"time"

	"github.com/natsfabric/natsfabric/election"
	"github.com/natsfabric/natsfabric/internal/coordination/record/electionrecord"
)

func TestJobTimesInTheFuture(t *testing.T) {
	now := time.Date(2027, 3, 1, 3, 0, 0, 0, time.UTC)
	ahead := now.Add(2 * time.Hour)
	ran := func(began, due time.Time) election.Job {
		return election.Job{Runs: []election.Run{{Began: began, Ended: began, Due: due, Attempt: 1}}}
	}
	for name, tt := range map[string]struct {
		stored election.Job
		pause  electionrecord.Pause
		want   bool
	}{
		"a run":                  {stored: ran(ahead, ahead), want: true},
		"a manual run after it":  {stored: ran(now, ahead), want: true},
		"a schedule":             {stored: election.Job{Since: ahead, Next: ahead}, want: true},
		"a pause":                {ran(now, now), electionrecord.Pause{Since: ahead, Until: ahead.Add(time.Second)}, true},
		"a pause that was ended": {ran(now, now), electionrecord.Pause{Since: ahead, Until: now, Resumed: true}, false},
		"a small difference":     {stored: ran(now.Add(30*time.Second), now)},
	} {
		job := jobOf("x", summarizeJob(&tt.stored), "", now)
		job.setPause(tt.pause, summarizeJob(&tt.stored), now)
		f := &Fabric{Time: now, Jobs: []Job{job}}
		f.checkJobs()

		if len(f.Problems) > 0 != tt.want {
			t.Errorf("%s: the problems are %+v, want one: %t", name, f.Problems, tt.want)
		}
		for _, p := range f.Problems {
			if p.Code != CodeJobClockSkew || !strings.Contains(p.Text, "2h in the future: the NATS server's clock") {
				t.Errorf("%s: the problem is %+v, want one that names the server's clock", name, p)
			}
		}
	}
}
