package balance

import (
	"context"
	"errors"
	"strings"
	"testing"
	"time"

	"github.com/natsfabric/natsfabric/internal/natstest"
)

func TestZeroMode(t *testing.T) {
	run := &taskRunner{f: untilCanceled}
	callback := func(context.Context, []int) {}
	for name, tt := range map[string]struct {
		cfg  Config
		want Mode // unsetMode if the configuration is refused
	}{
		"Run with partitions":                {Config{Partitions: 4, tasks: run}, StrictIndex},
		"OnRevoke with partitions":           {Config{Partitions: 4, OnRevoke: callback}, StrictIndex},
		"only requests":                      {Config{Partitions: 4, OnRequest: replyNothing}, StrictIndex},
		"a passive member":                   {Config{Passive: true}, Overlap},
		"Run with indices":                   {cfg: Config{tasks: run}},
		"sticky indices":                     {cfg: Config{Layout: Sticky, OnRevoke: callback}},
		"a program that polls its share":     {cfg: Config{Partitions: 4}},
		"OnChange, which may only store it":  {cfg: Config{Partitions: 4, OnChange: func(Share) {}}},
		"requests for state that is kept on": {cfg: Config{Partitions: 4, OnRequest: replyNothing, OnAssign: callback}},
	} {
		got, err := tt.cfg.withDefaults()

		namesChoices := errors.Is(err, ErrConfig) && strings.Contains(err.Error(), "Strict") && strings.Contains(err.Error(), "Overlap")
		switch {
		case tt.want == unsetMode && !namesChoices:
			t.Errorf("%s: got %v, want a ConfigError that names the modes", name, err)
		case tt.want != unsetMode && (err != nil || got.Mode != tt.want):
			t.Errorf("%s: got mode %d and %v, want mode %d", name, got.Mode, err, tt.want)
		}
	}
}

func TestChangeOfModeKeepsThePartitions(t *testing.T) {
	onOneAndThreeServers(t, func(t *testing.T, join joinFunc) {
		leaveGroup(t, join.group(t, "a", Config{Mode: Overlap, Partitions: 64}))
		time.Sleep(time.Second)

		b := join.group(t, "b", Config{Mode: StrictIndex, Partitions: 100})

		if got := b.Partitions().Count(); got != 64 {
			t.Errorf("the group has %d partitions, want 64", got)
		}
		natstest.Check(t, b.Leave(t.Context()))
	})
}
