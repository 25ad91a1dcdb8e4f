package election_test

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/nats-io/nats.go"

	"github.com/natsfabric/natsfabric/election"
	"github.com/natsfabric/natsfabric/internal/natstest"
)

func TestForeignRecord(t *testing.T) {
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		n := join(t, s, "a")
		e := electionWithGrace(t, n, 0)
		nc := s.Connect()
		for _, garbage := range []string{"garbage", "{}", `{"key":"c.e.y","state":"held","pid":"b"}`, "", "null", `{"key":"c.e.x","state":"mine"}`} {
			natstest.Must(nc.RequestMsg(&nats.Msg{Subject: "$KV.fab_c_production.c.e.x", Header: nats.Header{"Fab-Guard": {"0"}}, Data: []byte(garbage)}, time.Second))(t)
			if _, err := e.Campaign(within(t, time.Minute)); !errors.Is(err, election.ErrForeign) || !strings.Contains(err.Error(), "c.e.x") {
				t.Errorf("Campaign over %q = %v, want ErrForeign and the key", garbage, err)
			}
			if _, err := e.Leader(t.Context()); !errors.Is(err, election.ErrForeign) {
				t.Errorf("Leader over %q = %v, want ErrForeign", garbage, err)
			}
		}
		if n.Context().Err() != nil || n.Incarnation() == 0 {
			t.Error("garbage in an election's key ended the node")
		}
		// When a person has removed the record, the claim is free.
		natstest.Remove(t, nc, "$KV.fab_c_production.c.e.x")
		resign(t, campaign(t, e))
	})
}

// A record that a person removes ends the term of a leader that lives, before another leads. The same
// holds if garbage has overwritten the leader's record.
func TestRemovedRecordEndsTheTerm(t *testing.T) {
	withOneAndManyElections(t, func(t *testing.T, s *natstest.Server, load electionLoad) {
		a, link := joinLink(t, s, "a")
		ta := campaign(t, electionWithGrace(t, a, 0))
		eb := electionWithGrace(t, join(t, s, "b"), 0)
		load(a, link)
		write := func(m *nats.Msg) {
			m.Subject = "$KV.fab_c_production.c.e.x"
			if ack, err := s.Connect().RequestMsg(m, time.Second); err != nil || strings.Contains(string(ack.Data), "error") {
				t.Fatalf("%s, %v", ack.Data, err)
			}
		}
		write(&nats.Msg{Data: []byte("garbage")})
		if _, err := eb.Campaign(within(t, time.Minute)); !errors.Is(err, election.ErrForeign) || !ta.Valid() {
			t.Errorf("Campaign = %v, want ErrForeign; the leader's term is valid: %t", err, ta.Valid())
		}
		write(&nats.Msg{Header: nats.Header{"KV-Operation": {"DEL"}}})
		removed := time.Now()
		tb := campaign(t, eb)
		if cause := context.Cause(ta.Context()); ta.Valid() || !errors.Is(cause, election.ErrLost) {
			t.Errorf("b leads, and a's term is valid: %t, and ended by %v", ta.Valid(), cause)
		}
		if took := time.Since(removed); took < ttl || took > ttl*11/10 {
			t.Errorf("b leads %v after the record was removed, want a lease", took)
		}
		write(&nats.Msg{Data: []byte("garbage")})
		resign(t, tb) // its record is gone: there is nothing to give back
	})
}

// The leader's connection breaks, and a person removes the record before the leader is connected again.
func TestRecordIsRemovedDuringAnOutage(t *testing.T) {
	withOneAndManyElections(t, func(t *testing.T, s *natstest.Server, load electionLoad) {
		a, link := joinLink(t, s, "a")
		ta := campaign(t, electionWithGrace(t, a, 0))
		eb := electionWithGrace(t, join(t, s, "b"), 0)
		load(a, link)
		link.Kill()
		link.Cut()
		natstest.Remove(t, s.Connect(), "$KV.fab_c_production.c.e.x")
		time.Sleep(ttl / 10)
		link.Heal()
		tb := campaign(t, eb)
		if cause := context.Cause(ta.Context()); ta.Valid() || !errors.Is(cause, election.ErrLost) {
			t.Errorf("b leads, and a's term is valid: %t, and ended by %v", ta.Valid(), cause)
		}
		resign(t, tb)
	})
}

// A leader leaves without Resign. An hour later, the server has forgotten its PID, and only the election's
// record still names it. The next processes must find that nobody leads.
func TestClaimOfAnExpiredPIDHasNoLeader(t *testing.T) {
	natstest.Slow(t)
	for name, lead := range map[string]func(*election.Election, context.Context) (*election.Term, error){
		"Campaign": (*election.Election).Campaign, "Try": (*election.Election).Try,
	} {
		natstest.RunBubble(t, name, func(t *testing.T, s *natstest.Server) {
			n := join(t, s, "a")
			campaign(t, electionWithGrace(t, n, 0))
			leave(t, n)
			time.Sleep(2 * time.Hour)
			for i := range 40 { // so many that a candidate without a rank does not watch the leader
				n = join(t, s, fmt.Sprint("b", i), withoutLog)
			}
			e := electionWithGrace(t, n, 0)
			if _, err := e.Leader(t.Context()); !errors.Is(err, election.ErrNoLeader) {
				t.Errorf("Leader = %v, want ErrNoLeader", err)
			}
			for l, err := range e.Leaders(within(t, time.Minute)) {
				if l.PID != "" || err != nil {
					t.Errorf("Leaders = %v, %v, want that nobody leads", l, err)
				}
				break
			}
			began := time.Now()
			term := natstest.Must(lead(e, within(t, time.Minute)))(t)
			if took := time.Since(began); took > ttl*11/10 {
				t.Errorf("the next term began after %v, want at most a lease", took)
			}
			resign(t, term)
		})
	}
}
