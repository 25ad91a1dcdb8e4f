package election_test

import (
	"context"
	"errors"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/natsfabric/natsfabric/election"
	"github.com/natsfabric/natsfabric/fabric"
	"github.com/natsfabric/natsfabric/internal/natstest"
)

// electionWithHoldOnSuspend returns an election with HoldOnSuspend.
func electionWithHoldOnSuspend(t *testing.T, n *fabric.Node) *election.Election {
	t.Helper()
	return elect(t, n, election.Config{Name: "x", HoldOnSuspend: true, Logger: natstest.Logger(t, string(n.PID()))})
}

func wantState(t *testing.T, e *election.Election, want election.State) {
	t.Helper()
	if got := e.State(); got != want {
		t.Errorf("State = %v, want %v", got, want)
	}
}

// campaignInBackground campaigns, and delivers the term.
func campaignInBackground(t *testing.T, e *election.Election) <-chan *election.Term {
	return natstest.Go(func() *election.Term {
		term, err := e.Campaign(t.Context())
		if err != nil && t.Context().Err() == nil {
			t.Errorf("Campaign: %v", err)
		}
		return term
	})
}

func TestStates(t *testing.T) {
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		a := join(t, s, "a")
		ea, eb := electionWithGrace(t, a, 0), electionWithGrace(t, join(t, s, "b"), 0)
		wantState(t, ea, election.Observer)
		ta := campaign(t, ea)
		wantState(t, ea, election.Leading)
		wantState(t, electionWithGrace(t, a, 0), election.Leading) // the node's, not the value's
		next := campaignInBackground(t, eb)
		time.Sleep(time.Second)
		wantState(t, eb, election.Follower)
		resign(t, ta)
		tb := <-next
		wantState(t, ea, election.Observer)
		wantState(t, eb, election.Leading)
		resign(t, tb)
		wantState(t, eb, election.Observer)
		s.Stop()
		synctest.Wait()
		next = campaignInBackground(t, ea)
		time.Sleep(time.Second)
		wantState(t, ea, election.Candidate)
		s.Start()
		synctest.Wait()
		resign(t, <-next)
		leave(t, a)
		wantState(t, ea, election.Closed)
		for st, want := range map[election.State]string{election.Observer: "observer", election.Leading: "leader", election.Closed: "closed"} {
			if st.String() != want {
				t.Errorf("String() = %q, want %q", st, want)
			}
		}
	})
}

// The bucket takes no writes for three leases. A term with HoldOnSuspend is suspended. When writes pass
// again, the same term goes on, although a candidate is waiting.
func TestHoldOnSuspendResumes(t *testing.T) {
	natstest.Medium(t)
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		ea, eb := electionWithHoldOnSuspend(t, join(t, s, "a")), electionWithGrace(t, join(t, s, "b"), 0)
		ta := campaign(t, ea)
		next := campaignInBackground(t, eb)
		time.Sleep(time.Second)
		for range 3 {
			s.Stop()
			synctest.Wait()
			time.Sleep(3 * ttl)
			if ta.Valid() {
				t.Error("a term is valid while its lease has run out")
			}
			if ta.Context().Err() != nil {
				t.Fatalf("the term's context ended: %v", context.Cause(ta.Context()))
			}
			wantState(t, ea, election.Suspended)
			s.Start()
			synctest.Wait()
			if err := ta.Confirm(within(t, time.Minute)); err != nil {
				t.Fatalf("Confirm after the outage = %v", err)
			}
			if !ta.Valid() || ta.Number() != 1 {
				t.Errorf("term %d, valid %t after the outage, want the first to go on", ta.Number(), ta.Valid())
			}
			wantState(t, ea, election.Leading)
			time.Sleep(time.Minute)
			if !ta.Valid() {
				t.Error("the resumed term ended")
			}
		}
		if len(next) > 0 {
			t.Error("another led meanwhile")
		}
		resign(t, ta)
		if tb := <-next; tb.Number() != 2 {
			t.Errorf("term %d, want 2", tb.Number())
		} else {
			resign(t, tb)
		}
	})
}

// Work that returns while its term is suspended is done. Lead returns its error, and does not run it again.
func TestLeadReturnsWhileSuspended(t *testing.T) {
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		e := electionWithHoldOnSuspend(t, join(t, s, "a"))
		done := errors.New("done")
		calls := 0
		err := e.Lead(within(t, 20*ttl), func(ctx context.Context, term *election.Term) error {
			if calls++; calls > 1 {
				return errors.New("once more")
			}
			s.Stop()
			time.Sleep(2 * ttl)
			if term.Valid() || ctx.Err() != nil {
				t.Errorf("valid %t, context %v, want a suspended term", term.Valid(), ctx.Err())
			}
			time.AfterFunc(ttl/2, s.Start)
			return done
		})
		if err != done || calls != 1 {
			t.Errorf("Lead = %v after %d calls, want %v after one", err, calls, done)
		}
	})
}

// The work of a suspended leader can learn of a later leader before its node does. Its error then
// says that the term was lost, and is no reason for Lead to return.
func TestLeadCampaignsAgainIfItsWorkNoticesTheLoss(t *testing.T) {
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		a, link := joinLink(t, s, "a")
		b := electionWithGrace(t, join(t, s, "b"), 0)

		err := electionWithHoldOnSuspend(t, a).Lead(within(t, time.Minute), func(_ context.Context, term *election.Term) error {
			if term.Number() > 1 {
				return nil
			}
			link.Cut()
			resign(t, campaign(t, b))
			time.AfterFunc(time.Second, link.Heal)
			return errors.New("the database has seen a higher token")
		})
		if err != nil {
			t.Errorf("Lead = %v, want nil from another term", err)
		}
	})
}

// A suspended term is handed over when it has resumed.
func TestTransferWhileSuspended(t *testing.T) {
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		ea, eb := electionWithHoldOnSuspend(t, join(t, s, "a")), electionWithGrace(t, join(t, s, "b"), 0)
		term := campaign(t, ea)
		next := campaignInBackground(t, eb)
		time.Sleep(time.Second)
		s.Stop()
		synctest.Wait()
		time.Sleep(2 * ttl)
		if _, err := term.Transfer(within(t, time.Second), "b"); !errors.Is(err, context.DeadlineExceeded) || term.Context().Err() != nil {
			t.Errorf("Transfer while suspended = %v, and the term's context %v; want the deadline's, and a term that lives", err, term.Context().Err())
		}
		time.AfterFunc(time.Second, s.Start)
		if l, err := term.Transfer(within(t, time.Minute), "b"); err != nil || l.PID != "b" {
			t.Errorf("Transfer while suspended, and resumed = %+v, %v, want b", l, err)
		}
		resign(t, <-next)
	})
}

// A leader with HoldOnSuspend is cut off. Its term is over when another process leads.
func TestHoldOnSuspendIsLostToAnother(t *testing.T) {
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		a, la := joinLink(t, s, "a")
		ea, eb := electionWithHoldOnSuspend(t, a), electionWithGrace(t, join(t, s, "b"), 0)
		ta := campaign(t, ea)
		la.Cut()
		tb := campaign(t, eb)
		if ta.Valid() {
			t.Error("two valid terms")
		}
		wantState(t, ea, election.Suspended) // it cannot know
		la.Heal()
		<-ta.Context().Done()
		if cause := context.Cause(ta.Context()); !errors.Is(cause, election.ErrLost) {
			t.Errorf("cause = %v, want ErrLost", cause)
		}
		if err := ta.Confirm(within(t, time.Minute)); !errors.Is(err, election.ErrLost) {
			t.Errorf("Confirm of a lost term = %v, want ErrLost", err)
		}
		wantState(t, ea, election.Observer)
		if !tb.Valid() {
			t.Error("the return of the old leader ended the term")
		}
		// The old leader's claim was given back, so it can campaign again.
		next := campaignInBackground(t, ea)
		time.Sleep(ttl)
		resign(t, tb)
		resign(t, <-next)
	})
}

func TestLeaveEndsASuspendedTerm(t *testing.T) {
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		a, la := joinLink(t, s, "a")
		ta := campaign(t, electionWithHoldOnSuspend(t, a))
		la.Cut()
		time.Sleep(2 * ttl)
		ctx := within(t, time.Second)
		a.Leave(ctx) // fails: the link is cut
		<-ta.Context().Done()
		if cause := context.Cause(ta.Context()); !errors.Is(cause, election.ErrResigned) {
			t.Errorf("cause = %v, want ErrResigned", cause)
		}
	})
}

func TestConfirm(t *testing.T) {
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		a, la := joinLink(t, s, "a")
		ta := campaign(t, electionWithGrace(t, a, 0))
		for range 5 {
			began := time.Now()
			natstest.Check(t, ta.Confirm(within(t, time.Second)))
			if took := time.Since(began); took > 10*time.Millisecond {
				t.Errorf("Confirm took %v, want a round trip", took)
			}
		}
		la.CutReplies() // the write lands, and nobody knows
		if err := ta.Confirm(within(t, time.Second)); !errors.Is(err, context.DeadlineExceeded) {
			t.Errorf("Confirm without an answer = %v, want its context's cause", err)
		}
		if err := ta.Confirm(within(t, time.Hour)); !errors.Is(err, election.ErrLost) {
			t.Errorf("Confirm until the lease ran out = %v, want ErrLost", err)
		}
		la.Heal()
		tb := campaign(t, electionWithGrace(t, a, 0))
		resign(t, tb)
		if err := tb.Confirm(within(t, time.Second)); !errors.Is(err, election.ErrResigned) {
			t.Errorf("Confirm after Resign = %v, want ErrResigned", err)
		}
	})
}

// An observer is told that the leader is silent before anybody else may lead, and is told when the leader is
// back. An observer that was cut off itself still learns in the end who leads.
func TestLeadersReportsSuspicion(t *testing.T) {
	natstest.Medium(t)
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		a, la := joinLink(t, s, "a")
		b, c := join(t, s, "b"), join(t, s, "c", passive)
		seen := observeLeaders(t, electionWithGrace(t, c, 0))
		natstest.AwaitWithin(t, time.Second, "the first report", seen)
		ta := campaign(t, electionWithGrace(t, a, 0))
		if l := natstest.AwaitWithin(t, time.Second, "the report of a", seen); l.PID != "a" || l.Suspected {
			t.Errorf("reported %+v, want a to lead", l)
		}
		time.Sleep(time.Minute)
		for range 2 {
			for a.LeaseLeft() < ttl*9/10 { // so the others have seen no later renewal than a itself
				time.Sleep(10 * time.Millisecond)
			}
			la.Cut()
			if l := natstest.AwaitWithin(t, ttl, "the suspicion", seen); l.PID != "a" || !l.Suspected || l.Term != 1 {
				t.Errorf("reported %+v, want a to be suspected", l)
			}
			if !ta.Valid() {
				t.Error("suspected after its lease ran out only")
			}
			la.Heal()
			if l := natstest.AwaitWithin(t, ttl, "the end of the suspicion", seen); l.PID != "a" || l.Suspected || l.Term != 1 {
				t.Errorf("reported %+v, want a to lead as before", l)
			}
			time.Sleep(time.Minute)
		}
		if len(seen) > 0 {
			t.Errorf("reported %+v while nothing happened", <-seen)
		}
		la.Cut()
		tb := campaign(t, electionWithGrace(t, b, 0))
		last := election.Leader{}
		for last.PID != "b" {
			l := natstest.AwaitWithin(t, time.Second, "the report of b", seen)
			if l.Term != 0 && l.Term < last.Term {
				t.Errorf("term %d after %d", l.Term, last.Term)
			}
			last = l
		}
		if last.Term != 2 || last.Token != tb.Token() || last.Suspected {
			t.Errorf("the last report is %+v, want b, term 2", last)
		}
		resign(t, tb)
	})
}

func TestList(t *testing.T) {
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		w := join(t, s, "w", passive)
		if got, err := election.List(t.Context(), w); len(got) != 0 || err != nil {
			t.Errorf("List without a bucket = %+v, %v", got, err)
		}
		a, la := joinLink(t, s, "a")
		b := join(t, s, "b")
		terms := map[string]*election.Term{}
		for name, n := range map[string]*fabric.Node{"mail": b, "jobs": a, "idle": b} {
			e := elect(t, n, election.Config{Name: name, Priority: 3})
			terms[name] = campaign(t, e)
		}
		resign(t, terms["idle"])
		natstest.Request(t, s.Connect(), "$KV.fab_c_production.c.e.bad", []byte("garbage"))
		crash(a, la)
		want := []election.Listed{
			{Name: "bad", Foreign: true}, {Name: "idle", Term: 1}, {Name: "jobs", Term: 1},
			{Name: "mail", Term: 1, Leader: election.Leader{PID: "b", Incarnation: b.Incarnation(), Term: 1, Token: terms["mail"].Token(), Priority: 3}},
		}
		time.Sleep(3 * ttl)
		got := natstest.Must(election.List(t.Context(), w))(t)
		for i := range got {
			got[i].Leader.Since = time.Time{}
		}
		if !slices.Equal(got, want) {
			t.Errorf("List = %+v, want %+v", got, want)
		}
		resign(t, terms["mail"])
	})
}

// observeLeaders passes on the leaders that e reports, until the test ends.
func observeLeaders(t *testing.T, e *election.Election) <-chan election.Leader {
	seen := make(chan election.Leader, 100) // has room for all
	go func() {
		for l, err := range e.Leaders(t.Context()) {
			if err == nil {
				seen <- l
			}
		}
	}()
	return seen
}
