package election_test

import (
	"errors"
	"testing"
	"time"

	"github.com/natsfabric/natsfabric/election"
	"github.com/natsfabric/natsfabric/internal/natstest"
)

func TestResetJob(t *testing.T) {
	natstest.Medium(t)
	runPeriodScripts(t, map[string]func(periodHosts){
		"starts a new job in the past": func(h periodHosts) {
			h.at(190)
			h.cover("a", time.Minute)
			h.at(195)
			h.reset(70)
			h.at(200)
			h.expectPeriods("60-120 120-180")
		},
		"wakes a host on the same node": func(h periodHosts) {
			h.at(190)
			h.cover("a", time.Minute)
			h.at(195)
			natstest.Check(h.t, elect(h.t, h.hosts["a"].node, h.cfg).ResetJob(h.t.Context(), h.timeOf(130)))
			h.at(196)
			h.expectPeriods("120-180")
		},
		"drops the backlog of a failing period": func(h periodHosts) {
			h.digest.failsAt.Store(60)
			h.cover("a", time.Minute)
			h.at(190)
			h.reset(190)
			h.at(245)
			h.expectPeriods("180-240")
		},
		"makes an unfinished period repeat its steps": func(h periodHosts) {
			h.digest.failsAt.Store(60)
			h.cover("a", time.Minute)
			h.at(65)
			h.digest.failsAt.Store(0)
			h.reset(0)
			h.at(68)
			h.expectPeriods("0-60")
			h.expectCounts(2)
		},
		"lets a manual run repeat one period alone": func(h periodHosts) {
			h.cover("a", time.Minute)
			h.at(190)
			h.pause()
			h.reset(0)
			natstest.Must(h.operator.AskRun(h.t.Context()))(h.t)
			h.reset(180)
			h.resume()
			h.at(245)
			h.expectPeriods("0-60 60-120 120-180 0-60 180-240")
		},
		"repeats nothing of a former schedule when it moves forward": func(h periodHosts) {
			h.cover("a", time.Minute)
			h.at(70)
			h.stop("a")
			h.cover("b", 3*time.Minute)
			h.at(80)
			h.reset(80)
			h.at(185)
			h.expectPeriods("0-60 60-180")
		},
		"refuses what it cannot do": func(h periodHosts) {
			expectRefusal := func(about string, from time.Time, want error) {
				if err := h.operator.ResetJob(h.t.Context(), from); !errors.Is(err, want) {
					h.t.Errorf("ResetJob %s = %v, want %v", about, err, want)
				}
			}
			expectRefusal("without a job", h.midnight, election.ErrNoElection)

			h.derive("a")
			h.at(5)
			expectRefusal("of a job of Each", h.midnight, election.ErrConfig)

			h.digest.hangsAt.Store(60)
			h.cover("b", time.Minute)
			h.at(10)
			expectRefusal("to the zero time", time.Time{}, election.ErrConfig)
			expectRefusal("to the Unix time 0", time.Unix(0, 0), election.ErrConfig)
			expectRefusal("to the future", h.timeOf(3600), election.ErrConfig)

			h.at(65)
			expectRefusal("during a run", h.midnight, election.ErrTaken)
			h.stop("a")
		},
	})
}
