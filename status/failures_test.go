package status_test

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"
	"unicode"

	"github.com/natsfabric/natsfabric/election"
	"github.com/natsfabric/natsfabric/fabric"
	"github.com/natsfabric/natsfabric/internal/coordination/inside"
	"github.com/natsfabric/natsfabric/internal/coordination/lease"
	"github.com/natsfabric/natsfabric/internal/natstest"
	"github.com/natsfabric/natsfabric/status"
	"github.com/natsfabric/natsfabric/status/probe"
)

var errExit = errors.New("exit code 7")

// checkOnlyProblem checks that the fabric has one problem with this code and text, or none if code is empty.
func (c *testFabric) checkOnlyProblem(when string, code status.Code, text string) {
	c.t.Helper()
	got := c.read(c.connectionOnlyConfig()).Problems
	if code == "" && len(got) > 0 || code != "" && (len(got) != 1 || got[0].Code != code || got[0].Text != text) {
		c.t.Errorf("%s: problems %+v, want %q: %s", when, got, code, text)
	}
}

// eventTexts returns the texts of the events since a time that contain part.
func (c *testFabric) eventTexts(since time.Time, part string) (texts []string) {
	for _, e := range c.events(since) {
		if strings.Contains(e.Text, part) {
			texts = append(texts, e.Text)
		}
	}
	return texts
}

// leadAndFail runs a process that leads billing for a while, fails, and exits.
func leadAndFail(t *testing.T, s *natstest.Server, pid fabric.PID, after time.Duration) {
	t.Helper()
	n := join(t, s.Link(), pid)
	err := electionOf(t, n, "billing").Lead(t.Context(), func(context.Context, *election.Term) error {
		time.Sleep(after)
		return errExit
	})
	if err != errExit {
		t.Fatalf("Lead = %v, want %v", err, errExit)
	}
	natstest.Check(t, n.Leave(t.Context()))
	time.Sleep(time.Second)
}

func TestFailingLeaders(t *testing.T) {
	natstest.Medium(t)
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		c, began := newTestFabric(t, s, "a"), time.Now()
		leadAndFail(t, s, "b1", time.Second)
		leadAndFail(t, s, "b2", time.Second)
		c.checkOnlyProblem("after two failures", "", "")
		leadAndFail(t, s, "b3", time.Second)
		const failing = "the leaders of billing have failed 3 times in a row, last b3: exit code 7"
		c.checkOnlyProblem("after three failures", status.CodeLeaderFailing, failing)
		time.Sleep(5 * time.Second)
		c.checkOnlyProblem("without a candidate", status.CodeLeaderFailing, failing)

		term := lead(t, c.members["a"], "billing")
		time.Sleep(lease.StableAfter - time.Second)
		c.checkOnlyProblem("while the next term is young", status.CodeLeaderFailing, failing)
		time.Sleep(2 * time.Second)
		c.checkOnlyProblem("after the next term has lasted", "", "")
		term.Fail(errExit)
		natstest.Check(t, term.Resign(t.Context()))
		if got := c.read(c.connectionOnlyConfig()).Elections[0].Failure; got == nil || *got != (status.Failure{PID: "a", Text: "exit code 7", Count: 1}) {
			t.Errorf("after a long term has failed: %+v, want the first failure in a row", got)
		}
		time.Sleep(time.Second)
		natstest.Check(t, lead(t, c.members["a"], "billing").Resign(t.Context()))
		time.Sleep(10 * time.Second)
		c.checkOnlyProblem("after a resignation", "", "")

		want := []string{"the work of b1 failed: exit code 7", "the work of b2 failed: exit code 7", "the work of b3 failed: exit code 7", "the work of a failed: exit code 7", "a resigned"}
		for i := range want {
			want[i] = "billing has no leader: " + want[i]
		}
		if got := c.eventTexts(began, "has no leader"); !slices.Equal(got, want) {
			t.Errorf("history %q, want %q", got, want)
		}
	})
}

// Waiting candidates take over at once, so the recorder may miss the records that end the terms.
func TestHistoryOfQuickFailures(t *testing.T) {
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		c, began := newTestFabric(t, s, "a", "b", "c"), time.Now()
		var candidates sync.WaitGroup
		var want []string
		for _, pid := range []fabric.PID{"a", "b", "c"} {
			e := electionOf(t, c.members[pid], "billing")
			candidates.Go(func() {
				_ = e.Lead(t.Context(), func(context.Context, *election.Term) error { time.Sleep(time.Second); return errExit })
			})
			want = append(want, fmt.Sprintf("billing has no leader: the work of %s failed: exit code 7", pid))
		}
		candidates.Wait()
		time.Sleep(time.Second)
		if got := slices.Sorted(slices.Values(c.eventTexts(began, "has no leader"))); !slices.Equal(got, want) {
			t.Errorf("history %q, want %q", got, want)
		}
	})
}

// A function that was told to finish may say so with any error.
func TestInterruptedLeaderHasNotFailed(t *testing.T) {
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		c := newTestFabric(t, s, "a")
		_ = electionOf(t, c.members["a"], "billing").Lead(natstest.Within(t, time.Second), func(ctx context.Context, _ *election.Term) error {
			<-ctx.Done()
			return errors.New("query interrupted")
		})
		time.Sleep(10 * time.Second)
		c.checkOnlyProblem("after a shutdown", "", "")
	})
}

func TestFailingWorkers(t *testing.T) {
	natstest.Medium(t)
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		c, began := newTestFabric(t, s, "a", "b"), time.Now()
		ready, session := probe.Handler(t.Context(), c.members["b"]), inside.Host(c.members["b"]).Session
		worker, other := session.TrackFailures("crawl"), session.TrackFailures("crawl")
		crash := func(times int) {
			for range times {
				worker.Started()
				time.Sleep(lease.StableAfter / 4)
				worker.Failed(errExit)
			}
			time.Sleep(time.Second)
		}
		other.Failed(errExit)
		crash(2)
		c.checkOnlyProblem("after two failures of one worker, and one of another", "", "")
		checkProbe(t, ready, "/readyz", 200, "ok")
		crash(1)
		const failing = "the work of b in group crawl keeps failing: exit code 7"
		c.checkOnlyProblem("after three failures", status.CodeWorkFailing, failing)
		checkProbe(t, ready, "/readyz", 503, `group crawl: its work has failed 3 times in a row: "exit code 7"`)

		epoch := c.read(c.connectionOnlyConfig()).Epoch
		crash(4)
		if got := c.read(c.connectionOnlyConfig()).Epoch; got != epoch {
			t.Errorf("further failures have cost %d views, want none", got-epoch)
		}
		worker.Started()
		time.Sleep(lease.StableAfter - time.Second)
		c.checkOnlyProblem("while the worker is young", status.CodeWorkFailing, failing)
		time.Sleep(2 * time.Second)
		c.checkOnlyProblem("after the worker has run for a while", "", "")
		checkProbe(t, ready, "/readyz", 200, "ok")
		if got := c.eventTexts(began, "fail"); !slices.Equal(got, []string{failing}) {
			t.Errorf("history %q, want %q", got, failing)
		}
	})
}

// Readers refuse a session whose extra fields are too long, so an error's text must not cost a member its place.
func TestLongFailureText(t *testing.T) {
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		c := newTestFabric(t, s, "a", "b")
		worker := inside.Host(c.members["b"]).Session.TrackFailures(strings.Repeat("g", 64))
		for range lease.FailureThreshold {
			worker.Failed(errors.New(strings.Repeat("\x1b<é\xff\n", 1000)))
		}
		time.Sleep(10 * time.Second)
		f := c.read(c.connectionOnlyConfig())
		if len(f.Members) != 2 || len(f.Problems) != 1 || !strings.Contains(f.Problems[0].Text, "<é") || strings.ContainsFunc(f.Problems[0].Text, unicode.IsControl) {
			t.Errorf("%d members and the problems %+v, want both members, and one problem with printable text", len(f.Members), f.Problems)
		}
	})
}

func TestFailingProgram(t *testing.T) {
	natstest.Medium(t)
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		c, began := newTestFabric(t, s, "a"), time.Now()
		crash := func(after time.Duration) {
			n := join(t, s.Link(), "b")
			time.Sleep(after)
			inside.Host(n).Session.ProgramFailed(errExit)
			natstest.Check(t, n.Leave(t.Context()))
			time.Sleep(time.Second)
		}
		crash(time.Second)
		crash(lease.StableAfter + time.Second) // the count starts again
		crash(time.Second)
		c.checkOnlyProblem("after two failures in a row", "", "")
		crash(time.Second)
		const failing = "the program of b keeps failing: exit code 7"
		c.checkOnlyProblem("after three failures in a row", status.CodeWorkFailing, failing)

		fixed := join(t, s.Link(), "b")
		time.Sleep(time.Second)
		c.checkOnlyProblem("after the restart", status.CodeWorkFailing, failing)
		checkProbe(t, probe.Handler(t.Context(), fixed), "/readyz", 200, "ok")
		time.Sleep(lease.StableAfter)
		c.checkOnlyProblem("after the program has run for a while", "", "")
		if got, want := c.eventTexts(began, "fail"), slices.Repeat([]string{"the program of b failed: exit code 7"}, 4); !slices.Equal(got, want) {
			t.Errorf("history %q, want %q", got, want)
		}
	})
}
