package contract

import (
	"context"
	"testing"
	"time"

	"github.com/natsfabric/natsfabric/balance"
	"github.com/natsfabric/natsfabric/consume"
	"github.com/natsfabric/natsfabric/internal/natstest"
	"github.com/natsfabric/natsfabric/internal/natstest/nodetest"
)

// A join begins under one incarnation, which another member ends before the first record is stored.
func TestGroupJoinOutlastsALostLease(t *testing.T) {
	natstest.Gate(t)
	// Each function returns nil when the member has got work.
	for name, joinGroup := range map[string]func(*outageCell) error{
		"balance.Run": func(c *outageCell) error {
			ctx, cancel := context.WithCancel(c.begin())
			defer cancel()
			return nodetest.Unless(context.Canceled, balance.Run(ctx, c.a, outageGroup, func(context.Context, *balance.Task) error {
				cancel()
				return nil
			}))
		},
		"consume.Join": func(c *outageCell) error {
			c.stream()
			ctx, cancel := context.WithCancel(c.begin())
			defer cancel()
			member, err := consume.Join(ctx, c.a, consume.Config{Stream: "WORK", Group: "g"})
			if err != nil {
				return err
			}
			return nodetest.Unless(context.Canceled, member.Handle(ctx, func(context.Context, *consume.Message) error {
				cancel()
				return nil
			}))
		},
	} {
		natstest.RunBubble(t, name, func(t *testing.T, s *natstest.Server) {
			cell := newOutageCell(t, s, outageAtTheMemberRecord)
			first := cell.a.Incarnation()
			natstest.Check(t, joinGroup(cell))
			if got := cell.a.Incarnation(); got == first {
				t.Errorf("incarnation = %d, want a new one", got)
			}
		})
	}
}

// outageAtTheMemberRecord is a situation in which the first write of a member record is lost, and
// the node is then cut off for three leases.
func outageAtTheMemberRecord(c *outageCell) context.Context {
	written := make(chan struct{}, 1) // later writes are not reported
	stopIntercepting := c.server.Intercept("$KV.fab_c_production.g.>", func([]byte) []byte {
		select {
		case written <- struct{}{}:
		default:
		}
		return nil
	})
	c.background(func(ctx context.Context) {
		select {
		case <-written:
		case <-ctx.Done():
			return
		}
		c.link.Sever()
		stopIntercepting()
		time.Sleep(3 * outageLease)
		c.link.Heal()
	})
	return natstest.Within(c.t, 20*outageLease)
}
