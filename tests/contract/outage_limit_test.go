package contract

import (
	"context"
	"fmt"
	"sync/atomic"
	"testing"
	"time"

	"github.com/nats-io/nats.go"

	"github.com/natsfabric/natsfabric/balance"
	"github.com/natsfabric/natsfabric/election"
	"github.com/natsfabric/natsfabric/fabric"
	"github.com/natsfabric/natsfabric/internal/natstest"
	"github.com/natsfabric/natsfabric/internal/natstest/nodetest"
)

// TestOutageLimit tests the documented limit: an outage of half the lease, minus the grace period and half a
// second for reconnecting, ends no term and revokes no strict share, wherever it falls between two renewals.
// An outage that is longer by a fifth of the lease must end them at the worst moment, which shows that the
// limit is not needlessly low.
func TestOutageLimit(t *testing.T) {
	natstest.Medium(t)
	for _, tt := range []struct{ lease, grace time.Duration }{
		{fabric.DefaultLease, time.Second}, // the defaults of strict groups and of fabric-node lead
		{15 * time.Second, time.Second},
	} {
		limit := tt.lease/2 - tt.grace - 500*time.Millisecond
		t.Run(fmt.Sprint(tt.lease), func(t *testing.T) {
			natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
				h := newOutageHolder(t, s, tt.lease, tt.grace)
				const phases = 8
				for phase := range phases {
					after := tt.lease * 3 / 8 * time.Duration(phase+1) / phases
					if term, share := h.survives(after-50*time.Millisecond, limit); !term || !share {
						t.Fatalf("an outage of %v, %v after a renewal: term kept %v, share kept %v, want both", limit, after, term, share)
					}
				}
				longer := limit + tt.lease/5
				if term, share := h.survives(tt.lease*3/8-50*time.Millisecond, longer); term || share {
					t.Errorf("an outage of %v just before a renewal: term kept %v, share kept %v, want neither", longer, term, share)
				}
			})
		})
	}
}

// An outageHolder is a node with the default reconnect settings that leads an election and holds a strict share.
type outageHolder struct {
	link    *natstest.Link
	node    *fabric.Node
	term    *election.Term
	revoked atomic.Bool
}

func newOutageHolder(t *testing.T, s *natstest.Server, lease, grace time.Duration) *outageHolder {
	h := &outageHolder{link: s.Link()}
	h.node = nodetest.Join(t, "", "a", func(c *fabric.Config) { c.Lease, c.NATS = lease, []nats.Option{nats.InProcessServer(h.link)} })
	h.term = nodetest.Campaign(t, must(election.New(h.node, election.Config{Name: "e", Grace: grace})))
	natstest.Must(balance.Join(t.Context(), h.node, balance.Config{
		Group: "g", Mode: balance.StrictIndex, Grace: grace, OnRevoke: func(context.Context, []int) { h.revoked.Store(true) },
	}))(t)
	time.Sleep(lease)
	return h
}

// survives disconnects the node for the given length, starting at the given time after a renewal. It reports
// whether the term and the share were kept.
func (h *outageHolder) survives(afterRenewal, length time.Duration) (term, share bool) {
	left := h.node.Lease()*19/20 - afterRenewal // the node trusts a renewal for 19/20 of the lease
	for (h.node.LeaseLeft() - left).Abs() > 5*time.Millisecond {
		time.Sleep(5 * time.Millisecond)
	}
	h.link.Sever()
	time.Sleep(length)
	h.link.Heal()
	time.Sleep(2 * h.node.Lease())
	return h.term.Context().Err() == nil, !h.revoked.Load()
}
