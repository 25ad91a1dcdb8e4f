package election

import (
	"bytes"
	"context"
	"encoding/json"
	"math"
	"strconv"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/nats-io/nats.go"

	"github.com/natsfabric/natsfabric/fabric"
	"github.com/natsfabric/natsfabric/internal/coordination/lease"
	"github.com/natsfabric/natsfabric/internal/natstest"
)

// joinElection joins a new node, and returns its handle on the election x.
func joinElection(t *testing.T, s *natstest.Server, pid string) *Election {
	t.Helper()
	n := natstest.Must(fabric.Join(t.Context(), fabric.Config{Cluster: "c", PID: fabric.PID(pid), NATS: s.Link().Options()}))(t)
	t.Cleanup(func() { n.Leave(t.Context()) })
	return natstest.Must(New(n, Config{Name: "x"}))(t)
}

// joinAndLead joins a new node a, and returns its term as leader of the election x.
func joinAndLead(t *testing.T, s *natstest.Server) *Term {
	t.Helper()
	return natstest.Must(joinElection(t, s, "a").Campaign(t.Context()))(t)
}

// A candidate knows only the leader's last term, and is told its rank in the present one. The difference is no reason
// to ask again.
func TestCandidateWithStaleTokenAcceptsItsRank(t *testing.T) {
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		var asked atomic.Int64
		term, b := joinAndLead(t, s), joinElection(t, s, "b")
		router := natstest.Must(routerOf(b.node, b.host))(t)
		st, leave := router.joinCandidacy(t.Context(), b)
		defer leave()
		natstest.Subscribe(t, s.Connect(natstest.FastOptions()...), "fab.c.production.y.elect-a.b", func(*nats.Msg) {
			if asked.Add(1) == 1000 { // in fake time, a busy loop would never end
				st.cancel()
			}
		})
		time.Sleep(time.Second)
		st.holder.Store(lease.Holder{PID: "a", Token: term.Token() - 1})
		time.Sleep(time.Minute)
		if n := asked.Load(); n == 0 || n > 10 {
			t.Errorf("b told %d times in a minute that it stands", n)
		}
		if at := st.rank.Get(); at.token != term.Token() || at.rank != 0 {
			t.Errorf("b's place is %+v, want the first of term %d", at, term.Token())
		}
	})
}

// Anybody can send a candidate a rank. A false one does no harm.
func TestForgedRankIsHarmless(t *testing.T) {
	c := &candidacy{name: "x", router: &signalRouter{candidacies: map[string]*candidacy{}, queues: map[string]*candidateQueue{}}}
	c.router.candidacies[c.name] = c
	for _, message := range []string{
		`{"op":"rank","name":"x","token":18446744073709551615,"rank":9}`,
		`{"op":"rank","name":"x","token":18446744073709551615,"rank":9,"of":-1}`,
		`{"op":"rank","name":"x","token":18446744073709551615,"rank":9,"of":` + strconv.Itoa(math.MaxInt) + `}`,
		`{"op":"rank","name":"x","token":18446744073709551615,"rank":` + strconv.Itoa(math.MinInt) + `,"of":1}`,
	} {
		c.router.receive("b", []byte(message))
		if d := c.rank.Get().claimDelay(); d < 0 || d > time.Minute {
			t.Errorf("%s: it waits %v", message, d)
		}
	}
}

// A process preempts nobody if it is no longer a candidate when its message arrives.
func TestWithdrawnCandidateDoesNotPreempt(t *testing.T) {
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		term, b := joinAndLead(t, s), joinElection(t, s, "b")
		time.Sleep(time.Second)
		m := controlMsg{Op: opStand, Name: "x", Inc: b.node.Incarnation() - 1, Priority: 1, Preempt: true}
		term.queue.add("b", m)
		time.Sleep(time.Second)
		if !term.Valid() || term.queue.has("b") {
			t.Errorf("an incarnation that is over stands: %t, valid %t", term.queue.has("b"), term.Valid())
		}
		m.Inc++
		term.queue.add("b", m)
		time.Sleep(time.Second)
		if term.Valid() {
			t.Error("the term holds against a candidate that preempts")
		}
	})
}

// A candidate can ask to preempt before the leader has finished setting up its term.
func TestPreemptionWhileTheTermIsCreated(t *testing.T) {
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		a, b := joinElection(t, s, "a"), joinElection(t, s, "b")
		router := natstest.Must(routerOf(a.node, a.host))(t)
		term := natstest.Must(a.Campaign(t.Context()))(t)
		time.Sleep(time.Second)

		// Repeat the last step of newTerm, and stay there.
		term.queue = nil
		router.openQueue(term)
		stand := controlMsg{Op: opStand, Name: "x", Inc: b.node.Incarnation(), Priority: 1, Preempt: true}
		router.receive("b", natstest.Must(json.Marshal(stand))(t))

		time.Sleep(time.Second)
		if term.Valid() {
			t.Error("the term holds against a candidate that preempts")
		}
	})
}

// A candidate has ended, and nothing has happened in the election for an hour. Then it stands again, before the leader
// has a view with it. It gets its place at once.
func TestCandidateThatReturnsAfterAnHourIsRanked(t *testing.T) {
	natstest.Slow(t)
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		c := joinAndLead(t, s).queue
		c.add("b", controlMsg{Op: opStand, Name: "x", Inc: 1})
		time.Sleep(missingCandidateTTL + time.Minute)
		c.add("b", controlMsg{Op: opStand, Name: "x", Inc: 2})
		if !c.has("b") {
			t.Error("b does not stand")
		}
	})
}

// A node ends its campaign and starts the next at once. The messages of the first must not keep the
// second out of the leader's queue.
func TestCandidateThatStandsAgainIsRegistered(t *testing.T) {
	for name, tt := range map[string]struct {
		withdrawalDelay time.Duration
		lateRank        bool // the leader's reply to the first campaign reaches the second
	}{
		"late withdrawal": {withdrawalDelay: time.Second},
		"late rank":       {lateRank: true},
	} {
		natstest.RunBubble(t, name, func(t *testing.T, s *natstest.Server) {
			term, b := joinAndLead(t, s), joinElection(t, s, "b")
			router := natstest.Must(routerOf(b.node, b.host))(t)
			leader := lease.Holder{PID: "a", Token: term.Token()}
			first, leaveFirst := router.joinCandidacy(t.Context(), b)
			first.holder.Store(leader)
			time.Sleep(time.Second)

			cancel := first.cancel
			first.cancel = func() { time.AfterFunc(tt.withdrawalDelay, cancel) }
			go leaveFirst()
			time.Sleep(time.Millisecond)

			second, leaveSecond := router.joinCandidacy(t.Context(), b)
			defer leaveSecond()
			if tt.lateRank {
				second.storeRank(controlMsg{Token: term.Token(), Inc: b.node.Incarnation()})
			}
			second.holder.Store(leader)

			time.Sleep(2 * time.Second)
			if !term.queue.has("b") {
				t.Error("b is not in the leader's queue")
			}
		})
	}
}

// The old connection of a restarted candidate delivers a message after the new process has its rank.
func TestLateMessageOfAPredecessorKeepsTheCandidate(t *testing.T) {
	for _, op := range []string{opWithdraw, opStand} {
		natstest.RunBubble(t, op, func(t *testing.T, s *natstest.Server) {
			term, b := joinAndLead(t, s), joinElection(t, s, "b")
			go b.Campaign(t.Context())
			time.Sleep(time.Second)

			late := controlMsg{Op: op, Name: "x", Inc: b.node.Incarnation() - 1}
			term.queue.router.receive("b", natstest.Must(json.Marshal(late))(t))
			time.Sleep(time.Second)
			if !term.queue.has("b") {
				t.Error("b is not in the leader's queue")
			}
		})
	}
}

// The call to register again may be lost, so the leader must not need it for a predecessor.
func TestWithdrawalAppliesOnlyToItsIncarnation(t *testing.T) {
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		term, first := joinAndLead(t, s), joinElection(t, s, "b")
		var withdrawal []byte
		nc := s.Connect()
		natstest.Subscribe(t, nc, ">", func(m *nats.Msg) {
			if bytes.Contains(m.Data, []byte(opWithdraw)) && withdrawal == nil {
				withdrawal = m.Data
			}
		})
		ctx, cancel := context.WithTimeout(t.Context(), time.Second)
		defer cancel()
		first.Campaign(ctx)
		time.Sleep(time.Second)
		natstest.Check(t, first.node.Leave(t.Context()))
		go joinElection(t, s, "b").Campaign(t.Context())
		time.Sleep(time.Second)
		synctest.Wait()

		if withdrawal == nil {
			t.Fatal("the first process has sent no withdrawal")
		}
		term.queue.router.receive("b", withdrawal)
		if !term.queue.has("b") {
			t.Error("b is not in the leader's queue")
		}
	})
}
