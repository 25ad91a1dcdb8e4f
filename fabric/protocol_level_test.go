package fabric_test

import (
	"errors"
	"fmt"
	"strings"
	"testing"

	"github.com/natsfabric/natsfabric/fabric"
	"github.com/natsfabric/natsfabric/internal/coordination/inside"
	"github.com/natsfabric/natsfabric/internal/coordination/lease"
	"github.com/natsfabric/natsfabric/internal/natstest"
	"github.com/natsfabric/natsfabric/internal/protocol/level"
)

func TestRaiseNamesTheLevelThatMembersNeed(t *testing.T) {
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		host := inside.Host(join(t, s, "new"))
		old := natstest.Must(lease.Start(t.Context(), host.Session.Bucket(), lease.Config{PID: "old", Lease: fabric.DefaultLease, Level: level.Build - 1, Logger: host.Logger}))(t)
		defer old.Leave(t.Context())
		err := fabric.Raise(t.Context(), fabric.Config{Cluster: "c", NATS: s.Link().Options()}, level.Build, true)
		e, ok := errors.AsType[*fabric.LevelError](err)
		if want := fmt.Sprintf("a release of level %d first", level.Build); !ok || e.Behind != "old" || !strings.Contains(err.Error(), want) {
			t.Errorf("Raise = %v, want a LevelError that names old and %q", err, want)
		}
	})
}
