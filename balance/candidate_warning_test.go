package balance

import (
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/natsfabric/natsfabric/fabric"
	"github.com/natsfabric/natsfabric/internal/natstest"
)

func roleMember(c *fabric.Config) { c.Role = fabric.RoleMember }

func TestJoinWithoutCandidateSaysWhy(t *testing.T) {
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		nodeOn(t, s.Link(), "candidate") // only of the fabric
		var warnings atomic.Int32
		cfg := Config{Group: "g", Mode: Overlap, Logger: countLogs(&warnings, "--role candidate")}

		_, err := Join(within(t, 5*time.Second), nodeOn(t, s.Link(), "a", roleMember), cfg)
		if err == nil || !strings.Contains(err.Error(), "--role candidate") {
			t.Errorf("Join = %v, want advice to start a candidate", err)
		}
		if got := warnings.Load(); got != 1 {
			t.Errorf("%d warnings, want 1", got)
		}
	})
}

// The member waits for a slow handover, which is no reason to doubt that there is a candidate.
func TestJoinBesideCandidateDoesNotWarn(t *testing.T) {
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		startRun(t, s, "candidate", Config{Mode: StrictEpoch}, finishingIn(5*time.Second))
		var warnings atomic.Int32
		cfg := Config{Group: "g", Mode: StrictEpoch, OnChange: func(Share) {}, Logger: countLogs(&warnings, "--role candidate")}

		natstest.Must(Join(t.Context(), nodeOn(t, s.Link(), "a", roleMember), cfg))(t)
		if got := warnings.Load(); got != 0 {
			t.Errorf("%d warnings, want none", got)
		}
	})
}
