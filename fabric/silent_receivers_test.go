package fabric_test

import (
	"errors"
	"testing"
	"time"

	"github.com/nats-io/nats.go"

	"github.com/natsfabric/natsfabric/fabric"
	"github.com/natsfabric/natsfabric/internal/natstest"
)

// The server keeps the subscriptions of a host that has died, so nothing bounces. With a lease
// above 12 s, the result would depend on when the host has last renewed it.
func TestDeadHostFailsNoLeavingBroadcaster(t *testing.T) {
	natstest.Medium(t)
	for name, row := range map[string]struct {
		mode           fabric.Mode
		lease, timeout time.Duration
		limit          time.Duration
	}{
		"Standard":                   {mode: fabric.Standard, lease: 10 * time.Second, timeout: time.Minute, limit: 6 * time.Second},
		"Reliable":                   {mode: fabric.Reliable, lease: 10 * time.Second, timeout: time.Minute, limit: 6 * time.Second},
		"a short deadline":           {mode: fabric.Standard, lease: 5 * time.Second, timeout: 6 * time.Second, limit: 4 * time.Second},
		"its lease ends in the wait": {mode: fabric.Reliable, lease: 3 * time.Second, timeout: time.Minute, limit: 6 * time.Second},
	} {
		for call, end := range waysToLeave {
			t.Run(name+", "+call, func(t *testing.T) {
				onOneServerAndOnThree(t, func(t *testing.T, join joinFunc) {
					reported := new(idLog)
					a, _ := join("a", reported.collectReports, func(c *fabric.Config) { c.Mode, c.Lease = row.mode, 15*time.Second })
					b, link := join("b", func(c *fabric.Config) { c.Lease = row.lease })
					logHandled(t, b)
					time.Sleep(time.Second)
					natstest.Check(t, a.Broadcast(t.Context(), nil))
					mustFlush(t, t.Context(), a)
					time.Sleep(4 * time.Second) // b renews its lease after its last answer

					link.Cut()
					defer link.Heal()
					natstest.Check(t, a.Broadcast(t.Context(), nil))
					began := time.Now()
					natstest.Check(t, end(a, within(t, row.timeout)))

					if took := time.Since(began); took > row.limit {
						t.Errorf("%s took %v, want at most %v", call, took, row.limit)
					}
					wantIDs(t, "reported", reported)
				})
			})
		}
	}
}

func TestLeaveReportsBroadcastsUnlessTheSilentMemberSeemsDead(t *testing.T) {
	natstest.Medium(t)
	for name, cutLinkOf := range map[string]string{"the member renews its lease": "b", "the sender is cut off": "a"} {
		for _, mode := range []fabric.Mode{fabric.Standard, fabric.Reliable} {
			natstest.RunBubble(t, name+", "+mode.String(), func(t *testing.T, s *natstest.Server) {
				// Only the connections for messages are cut, and the nodes do not notice that.
				tune := func(c *fabric.Config) {
					c.Mode = mode
					c.NATS = append(c.NATS, nats.PingInterval(time.Minute))
					c.Control = s.Link().Options()
				}
				a, senderLink := joinerFor(t, s)("a", tune)
				b, memberLink := joinerFor(t, s)("b", tune)
				logHandled(t, b)
				time.Sleep(time.Second)

				link := map[string]*natstest.Link{"a": senderLink, "b": memberLink}[cutLinkOf]
				link.Cut()
				defer link.Heal()
				natstest.Check(t, a.Broadcast(t.Context(), nil))
				err := a.Leave(within(t, 20*time.Second))

				if lost, ok := errors.AsType[*fabric.DrainError](err); !ok || lost.Unacknowledged != 1 {
					t.Errorf("Leave returned %v, want 1 unacknowledged message", err)
				}
			})
		}
	}
}

func TestLeaveReportsADirectSendToADeadHost(t *testing.T) {
	natstest.Medium(t)
	runMemberOutage(t, "Standard", func(t *testing.T, o *memberOutage) {
		o.joinSender(fabric.Standard, func(c *fabric.Config) { c.FinishTimeout = 3 * time.Second })
		o.link.Cut()
		mustSend(t, t.Context(), o.sender, "away", nil)

		o.wantUnacknowledged(1)
		o.want(nil, idRange(1, 1))
	})
}

// A member with a long lease renews rarely, so a few seconds without a renewal prove nothing.
func TestLeavingSenderKeepsASilentMemberWhoseRenewalIsNotDue(t *testing.T) {
	natstest.Medium(t)
	for call, end := range waysToLeave {
		for _, mode := range []fabric.Mode{fabric.Standard, fabric.Reliable} {
			natstest.RunBubble(t, call+", "+mode.String(), func(t *testing.T, s *natstest.Server) {
				a := join(t, s, "a", withLongLease, func(c *fabric.Config) { c.Mode = mode })
				b, link := joinerFor(t, s)("b", withLongLease, func(c *fabric.Config) {
					c.NATS = append(c.NATS, nats.PingInterval(time.Minute))
					c.Control = s.Link().Options()
				})
				handled := logHandled(t, b)
				time.Sleep(5 * time.Second)

				link.Cut()
				defer link.Heal()
				defer time.AfterFunc(7*time.Second, link.Heal).Stop()
				natstest.Check(t, a.Broadcast(t.Context(), nil))
				err := end(a, within(t, time.Minute))
				time.Sleep(time.Millisecond)

				if err == nil && len(handled.list()) == 0 {
					t.Errorf("%s returned nil, although a healthy member lacks the broadcast", call)
				}
			})
		}
	}
}
