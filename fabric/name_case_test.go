package fabric_test

import (
	"errors"
	"testing"
	"time"

	"github.com/natsfabric/natsfabric/fabric"
	"github.com/natsfabric/natsfabric/internal/natstest"
	"github.com/natsfabric/natsfabric/internal/natstest/nodetest"
)

func TestAnotherSpellingIsRefused(t *testing.T) {
	forOneAndThreeServers(t, func(t *testing.T, newConfig func(fabric.PID) fabric.Config) {
		ctx := within(t, time.Minute)
		joinAt(t, newConfig("a"))
		natstest.Check(t, fabric.CreateMailboxes(ctx, newConfig("admin"), "web"))

		otherFabric, otherMailbox := newConfig("b"), newConfig("Web")
		otherFabric.Cluster = "C"
		otherMailbox.Mailbox.On = true
		for call, err := range map[string]error{
			"Join of the fabric C":     nodetest.TryJoin(ctx, otherFabric),
			"Join with a mailbox, Web": nodetest.TryJoin(ctx, otherMailbox),
			"CreateMailboxes for WEB":  fabric.CreateMailboxes(ctx, newConfig("admin"), "WEB"),
		} {
			if _, ok := errors.AsType[*fabric.NameError](err); !ok {
				t.Errorf("%s = %v, want a *NameError", call, err)
			}
		}
	})
}
