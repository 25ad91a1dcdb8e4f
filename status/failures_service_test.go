package status_test

import (
	"context"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/natsfabric/natsfabric/election"
	"github.com/natsfabric/natsfabric/fabric"
	"github.com/natsfabric/natsfabric/internal/coordination/lease"
	"github.com/natsfabric/natsfabric/internal/natstest"
	"github.com/natsfabric/natsfabric/status"
)

func serviceOf(t *testing.T, n *fabric.Node) *election.Election {
	t.Helper()
	return natstest.Must(election.New(n, election.Config{Name: "billing", Service: true}))(t)
}

func TestServiceWithoutALeader(t *testing.T) {
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		c := newTestFabric(t, s, "a")
		e := serviceOf(t, c.members["a"])
		natstest.Check(t, natstest.Must(e.Campaign(t.Context()))(t).Resign(t.Context()))
		c.checkOnlyProblem("during a restart", "", "")

		time.Sleep(10 * time.Second)
		c.checkOnlyProblem("without a candidate", status.CodeNoLeader, "billing is a service, and has had no leader since the last one stopped")
		for _, p := range c.read(c.connectionOnlyConfig()).Problems {
			if p.Severity != status.Critical || !strings.Contains(p.Fix, "election delete billing") {
				t.Errorf("the problem is %+v, want a critical one that says how to retire the election", p)
			}
		}

		natstest.Check(t, e.Delete(t.Context()))
		c.checkOnlyProblem("after the deletion", "", "")
	})
}

// Only a term of a minute resets the count of a service's failures, however the terms end.
func TestFailuresOfAService(t *testing.T) {
	natstest.Medium(t)
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		c, began := newTestFabric(t, s, "a"), time.Now()
		campaign := func(n *fabric.Node, after string, want int) *election.Term {
			t.Helper()
			term := natstest.Must(serviceOf(t, n).Campaign(t.Context()))(t)
			time.Sleep(time.Second)
			got := 0
			if f := c.read(c.connectionOnlyConfig()).Elections[0].Failure; f != nil {
				got = f.Count
			}
			if got != want {
				t.Errorf("after %s: %d failures in a row, want %d", after, got, want)
			}
			return term
		}

		a := c.members["a"]
		natstest.Check(t, serviceOf(t, a).Lead(t.Context(), func(context.Context, *election.Term) error {
			time.Sleep(time.Second)
			return nil
		}))
		natstest.Check(t, campaign(a, "an early return", 1).Resign(t.Context()))
		campaign(c.join("b"), "an early resignation", 1)
		c.kill("b")

		term := campaign(c.join("c"), "an early crash", 2)
		time.Sleep(lease.StableAfter)
		natstest.Check(t, term.Put(t.Context(), "cursor", nil)) // under the rewritten claim
		c.kill("c")
		campaign(a, "a late crash", 0)

		var terms []uint64
		for _, e := range c.events(began) {
			if e.Type == status.Leader && e.PID != "" {
				terms = append(terms, e.Term)
			}
		}
		if failed := c.eventTexts(began, "the work of"); len(failed) != 1 || len(slices.Compact(slices.Clone(terms))) != len(terms) {
			t.Errorf("the history has the terms %v and the failures %q, want each once", terms, failed)
		}
	})
}

func TestSingleFailureOfAOneOffLeaderExpires(t *testing.T) {
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		c := newTestFabric(t, s)
		leadAndFail(t, s, "b", time.Second)
		time.Sleep(10 * time.Second)
		c.checkOnlyProblem("after one failure", status.CodeLeaderFailing, "the last leader of billing, b, has failed: exit code 7")
		time.Sleep(3 * time.Minute)
		c.checkOnlyProblem("three minutes later", "", "")

		leadAndFail(t, s, "c", time.Second)
		time.Sleep(4 * time.Minute)
		c.checkOnlyProblem("long after a second failure", status.CodeLeaderFailing, "the last leader of billing, c, has failed: exit code 7")
	})
}

func TestLostHostsAreNotReportedAsFailingWork(t *testing.T) {
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		c := newTestFabric(t, s, "a")
		for range lease.FailureThreshold {
			natstest.Must(serviceOf(t, c.join("b")).Campaign(t.Context()))(t)
			time.Sleep(15 * time.Second)
			c.kill("b")
			time.Sleep(2 * fabric.DefaultLease)
		}
		natstest.Must(serviceOf(t, c.join("b")).Campaign(t.Context()))(t)
		time.Sleep(time.Second)

		const want = "billing has lost 3 leaders in a row; the last, b, reported no error: its host or process crashed"
		problems := c.read(c.connectionOnlyConfig()).Problems
		if !slices.ContainsFunc(problems, func(p status.Problem) bool {
			return p.Code == status.CodeLeaderFailing && strings.Contains(p.Text, want) && strings.Contains(p.Fix, "the host of b")
		}) {
			t.Errorf("the problems are %+v, want %q", problems, want)
		}
	})
}
