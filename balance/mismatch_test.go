package balance

import (
	"cmp"
	"errors"
	"strings"
	"testing"

	"github.com/natsfabric/natsfabric/internal/natstest"
)

func TestMismatchNamesTheSettings(t *testing.T) {
	natstest.Medium(t)
	for want, tt := range map[string]struct{ group, member Config }{
		"Layout is Sticky here and Contiguous in the group":     {Config{}, Config{Layout: Sticky}},
		"Mode is StrictEpoch here and StrictIndex in the group": {Config{Mode: StrictIndex}, Config{Mode: StrictEpoch}},
		"PerZone is true here and false in the group":           {Config{Partitions: 8}, Config{Partitions: 16, PerZone: true, Zone: "z"}},
		"Partitions is 8 here and 0 in the group":               {Config{}, Config{Partitions: 8}},
		"Partitions is 16 here and fixed at 8 in the group":     {Config{Partitions: 8, FixedPartitions: true}, Config{Partitions: 16}},
		"Mode is Overlap here and StrictIndex in the group, " +
			"Partitions is 0 here and 8 in the group": {Config{Partitions: 8, Mode: StrictIndex}, Config{}},
	} {
		natstest.RunBubble(t, want, func(t *testing.T, s *natstest.Server) {
			joinGroup(t, s, "a", tt.group)
			tt.member.Group = "g"
			tt.member.Mode = cmp.Or(tt.member.Mode, Overlap)
			err := Run(t.Context(), nodeOn(t, s.Link(), "b"), tt.member, untilCanceled)
			if !errors.Is(err, ErrMismatch) || !strings.Contains(err.Error(), ": "+want+";") {
				t.Fatalf("Run = %v, want ErrMismatch with %q", err, want)
			}
			if advice := "stop all members first"; !strings.Contains(err.Error(), advice) {
				t.Errorf("Run = %v, want the advice %q", err, advice)
			}
		})
	}
}
