package election_test

import (
	"context"
	"errors"
	"strings"
	"testing"
	"time"

	"github.com/natsfabric/natsfabric/election"
	"github.com/natsfabric/natsfabric/internal/natstest"
)

func TestSwitchBetweenEachAndEachPeriod(t *testing.T) {
	natstest.Medium(t)
	runPeriodScripts(t, map[string]func(periodHosts){
		"the deployment interrupts a run of Each": func(h periodHosts) {
			h.digest.hangsAt.Store(120)
			h.derive("a")
			h.at(125)
			h.stop("a")
			h.digest.hangsAt.Store(0)
			h.cover("b", time.Minute)
			h.at(185)
			h.expectPeriods("0-60 60-120 120-180")
			h.expectCounts(3)
		},
		"a host with Each stands by while a period fails": func(h periodHosts) {
			h.digest.failsAt.Store(120)
			h.derive("old")
			h.at(70)
			h.cover("new", time.Minute)
			h.at(185)
			h.digest.failsAt.Store(0)
			h.at(205)
			h.expectPeriods("0-60 60-120 120-180")
		},
		"there and back without a backlog": func(h periodHosts) {
			h.cover("a", time.Minute)
			h.at(70)
			h.stop("a")
			h.derive("b")
			h.at(130)
			h.stop("b")
			h.cover("c", time.Minute)
			h.at(185)
			h.expectPeriods("0-60 60-120 120-180")
		},
		"Each stands by until the waiting periods are dropped": func(h periodHosts) {
			h.cover("a", time.Minute)
			h.at(70)
			h.stop("a")
			h.at(190)
			h.derive("b")
			h.at(250)
			h.expectPeriods("0-60")

			h.reset(250)
			h.at(305)
			h.expectPeriods("0-60 240-300")
		},
		"Each takes over when another host has finished the waiting periods": func(h periodHosts) {
			h.digest.failsAt.Store(60)
			h.cover("a", time.Minute)
			h.at(125)
			h.derive("b")
			h.digest.failsAt.Store(0)
			h.at(170)
			h.stop("a")
			h.at(185)
			h.expectPeriods("0-60 60-120 120-180")
		},
		"Each stands by after a reset to the past": func(h periodHosts) {
			h.cover("a", time.Minute)
			h.at(130)
			h.stop("a")
			h.reset(0)
			h.derive("b")
			h.at(185)
			h.expectPeriods("0-60 60-120")
		},
		"Once refuses until the waiting periods are dropped": func(h periodHosts) {
			h.cover("a", time.Minute)
			h.at(10)
			h.stop("a")
			h.at(130)
			e := elect(h.t, join(h.t, h.server, "crontab"), h.cfg)
			succeed := func(context.Context, *election.Term) error { return nil }
			_, err := e.Once(h.t.Context(), 30*time.Second, succeed)
			if !errors.Is(err, election.ErrConfig) || !strings.Contains(err.Error(), "job reset job --from now") {
				h.t.Errorf("Once = %v, want ErrConfig with the command that drops the periods", err)
			}

			h.reset(130)
			h.at(180)
			natstest.Must(e.Once(h.t.Context(), 30*time.Second, succeed))(h.t)
			h.expectResults("reset ok")
		},
	})
}
