package election_test

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"testing"
	"time"

	"github.com/natsfabric/natsfabric/election"
	"github.com/natsfabric/natsfabric/fabric"
	"github.com/natsfabric/natsfabric/internal/natstest"
)

// The function of Lead gives the term up with the context that it got, which ends with the term. Resign and
// Transfer succeed all the same.
func TestResignAndTransferAcceptTheContextOfTheTerm(t *testing.T) {
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		a, b := electionWithGrace(t, join(t, s, "a"), 0), electionWithGrace(t, join(t, s, "b"), 0)
		for name, giveUp := range map[string]func(context.Context, *election.Term) error{
			"Resign": func(ctx context.Context, term *election.Term) error { return term.Resign(ctx) },
			"Transfer": func(ctx context.Context, term *election.Term) error {
				l, err := term.Transfer(ctx, "b")
				if err == nil && l.PID != "b" {
					t.Errorf("%s leads after a transfer to b", l.PID)
				}
				return err
			},
		} {
			next := make(chan *election.Term, 1)
			err := a.Lead(within(t, time.Minute), func(ctx context.Context, term *election.Term) error {
				go func() { next <- campaign(t, b) }()
				time.Sleep(time.Second) // until a knows that b stands
				return giveUp(ctx, term)
			})
			if err != nil {
				t.Errorf("%s = %v", name, err)
			}
			resign(t, <-next)
		}
	})
}

// The deadline of Resign's context applies while the server is unavailable, even if that context is derived
// from the term's.
func TestResignKeepsADeadline(t *testing.T) {
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		n, link := joinLink(t, s, "a")
		term := campaign(t, electionWithGrace(t, n, 0))
		link.Cut()
		const limit = 200 * time.Millisecond
		ctx, cancel := context.WithTimeout(term.Context(), limit)
		defer cancel()
		began := time.Now()
		if err := term.Resign(ctx); err == nil || time.Since(began) > 2*limit {
			t.Errorf("Resign = %v after %v, want an error after %v", err, time.Since(began), limit)
		}
	})
}

// The function of Lead panics, and the program recovers. Others can lead, and this process can lead again.
func TestLeadAfterAPanic(t *testing.T) {
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		a, b := electionWithGrace(t, join(t, s, "a"), 0), electionWithGrace(t, join(t, s, "b"), 0)
		func() {
			defer func() {
				if recover() == nil {
					t.Error("Lead has hidden the panic")
				}
			}()
			_ = a.Lead(within(t, time.Minute), func(context.Context, *election.Term) error { panic("a bug") })
		}()
		for _, e := range []*election.Election{b, a} {
			resign(t, campaign(t, e))
		}
	})
}

// TestStalledLoggerKeepsNoTerm: a term's context ends in time even if its logger blocks.
func TestStalledLoggerKeepsNoTerm(t *testing.T) {
	for _, lost := range []bool{true, false} {
		natstest.RunBubble(t, fmt.Sprint("lost ", lost), func(t *testing.T, s *natstest.Server) {
			release := make(chan struct{})
			stalled := natstest.OnLog(func(r slog.Record) { // from the moment at which a term is lost
				switch r.Message {
				case "term lost", "lease lost", "lease not renewed in time", "asked to hand over":
					<-release
				}
			})
			a, link := joinLink(t, s, "a", func(c *fabric.Config) { c.Logger = stalled })
			b := join(t, s, "b")
			e := elect(t, a, election.Config{Name: "x", Logger: stalled})
			term := campaign(t, e)
			other := electionWithGrace(t, b, 0)
			won := campaignInBackground(t, other)
			time.Sleep(time.Second)
			asked := make(chan error, 1)
			if lost {
				link.Cut()
				<-won
			} else {
				go func() {
					_, err := other.AskTransfer(within(t, time.Minute), "b")
					asked <- err
				}()
				time.Sleep(time.Second)
			}
			if term.Context().Err() == nil {
				t.Error("the context of a's term has not ended")
			}
			close(release)
			link.Heal()
			if lost {
				return
			}
			resign(t, term)
			<-won
			natstest.Check(t, <-asked)
		})
	}
}

func joinFor(t *testing.T, s *natstest.Server, pid string, lease time.Duration) *fabric.Node {
	t.Helper()
	return join(t, s, pid, withoutLog, func(c *fabric.Config) { c.Lease = lease })
}

// The bucket is lost. The process that makes the new one does not know how long the leader's lease is. Even
// so, the leader must have stopped before the new bucket opens.
func TestLeaderWithALongLeaseStopsBeforeALostBucketIsOpenAgain(t *testing.T) {
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		a := joinFor(t, s, "a", 2*time.Minute)
		ta := campaign(t, electionWithGrace(t, a, 0))
		time.Sleep(time.Second)
		deleteBucket(t, s)
		b := joinFor(t, s, "b", time.Second)
		tb := campaign(t, electionWithGrace(t, b, 0))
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
		tb := campaign(t, electionWithGrace(t, b, 0))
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
		a, b := electionWithGrace(t, join(t, s, "a"), 0), electionWithGrace(t, join(t, s, "b"), 0)
		ctx, cancel := context.WithCancel(t.Context())
		defer cancel()
		var next <-chan *election.Term
		err := a.Lead(ctx, func(ctx context.Context, _ *election.Term) error {
			if next != nil {
				return errors.New("a leads again")
			}
			next = campaignInBackground(t, b)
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

// After an outage the bucket still names the leader, until its work has stopped. The leader itself knows better.
func TestLostTermIsNotReported(t *testing.T) {
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		a, link := joinLink(t, s, "a")
		e, stopped := electionWithGrace(t, a, 0), make(chan struct{})
		go e.Lead(t.Context(), func(ctx context.Context, _ *election.Term) error {
			<-ctx.Done()
			<-stopped
			return nil
		})
		time.Sleep(time.Second)
		time.AfterFunc(time.Second, link.Cut)
		time.AfterFunc(2*ttl, link.Heal)
		time.AfterFunc(4*ttl, func() {
			if l, err := e.Leader(t.Context()); !errors.Is(err, election.ErrNoLeader) {
				t.Errorf("Leader returned %+v, %v, want ErrNoLeader", l, err)
			}
			close(stopped)
		})
		cut := false
		for l, err := range e.Leaders(natstest.Within(t, 5*ttl)) {
			natstest.Check(t, err)
			if l.Term == 2 {
				break
			}
			if cut && l.PID != "" {
				t.Errorf("after the term was lost, Leaders reported %+v", l)
			}
			cut = cut || l.Suspected
		}
	})
}
