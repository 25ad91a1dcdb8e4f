package election_test

import (
	"context"
	"errors"
	"testing"
	"time"

	"github.com/natsfabric/natsfabric/election"
	"github.com/natsfabric/natsfabric/fabric"
	"github.com/natsfabric/natsfabric/internal/natstest"
)

func joinFor(t *testing.T, s *natstest.Server, pid string, lease time.Duration) *fabric.Node {
	t.Helper()
	return join(t, s, pid, quietly, func(c *fabric.Config) { c.Lease = lease })
}

// The bucket is lost. The process that makes the new one does not know how long the leader's lease is. Even
// so, the leader must have stopped before the new bucket opens.
func TestLeaderWithALongLeaseStopsBeforeALostBucketIsOpenAgain(t *testing.T) {
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		a := joinFor(t, s, "a", 2*time.Minute)
		ta := campaign(t, of(t, a, 0))
		time.Sleep(time.Second)
		deleteBucket(t, s)
		b := joinFor(t, s, "b", time.Second)
		tb := campaign(t, of(t, b, 0))
		if ta.Valid() {
			t.Error("two terms are valid at once")
		}
		if tb.Token() <= ta.Token() {
			t.Errorf("token %d after %d", tb.Token(), ta.Token())
		}
	})
}

// Another process takes the PID. Campaign returns an error that says so, at whatever moment that happens.
func TestCampaignSaysWhyTheNodeEnded(t *testing.T) {
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		a, l := joinLink(t, s, "a")
		b := joinFor(t, s, "b", 5*time.Second)
		tb := campaign(t, of(t, b, 0))
		e := elect(t, a, election.Config{Name: "x"})
		got := natstest.Go(func() error { _, err := e.Campaign(context.WithoutCancel(t.Context())); return err })
		l.Cut()
		joinFor(t, s, "a", 5*time.Second)
		l.Heal()
		if err := <-got; !errors.Is(err, fabric.ErrPIDInUse) {
			t.Errorf("Campaign = %v, want ErrPIDInUse", err)
		}
		resign(t, tb)
	})
}

// A function that Lead has called asks for a transfer with its own context, and not by Term.Transfer. The context ends
// with the term, so the function returns, and the other process leads.
func TestAskTransferWithinLead(t *testing.T) {
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		a, b := of(t, join(t, s, "a"), 0), of(t, join(t, s, "b"), 0)
		ctx, cancel := context.WithCancel(t.Context())
		defer cancel()
		var next <-chan *election.Term
		err := a.Lead(ctx, func(ctx context.Context, _ *election.Term) error {
			if next != nil {
				return errors.New("a leads again")
			}
			next = inBackground(t, b)
			time.Sleep(time.Second)
			_, err := a.AskTransfer(ctx, "b")
			time.AfterFunc(time.Second, cancel)
			return err
		})
		if !errors.Is(err, context.Canceled) {
			t.Errorf("Lead = %v", err)
		}
		select {
		case term := <-next:
			resign(t, term)
		default:
			t.Error("b does not lead")
		}
	})
}
