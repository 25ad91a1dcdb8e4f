package election_test

import (
	"context"
	"errors"
	"log/slog"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/natsfabric/natsfabric/election"
	"github.com/natsfabric/natsfabric/fabric"
	"github.com/natsfabric/natsfabric/internal/base/pause"
	"github.com/natsfabric/natsfabric/internal/natstest"
)

var restarting = election.Config{Name: "x", Restart: true}

// startLead calls Lead in the background. The channel receives its result.
func startLead(ctx context.Context, e *election.Election, f func(context.Context, *election.Term) error) <-chan error {
	return natstest.Go(func() error { return e.Lead(ctx, f) })
}

func TestRestartBacksOff(t *testing.T) {
	natstest.Medium(t)
	const ms = time.Millisecond
	for name, finish := range map[string]func(context.Context, *election.Term) error{
		"an error":        func(context.Context, *election.Term) error { return errDiskFull },
		"nil":             func(context.Context, *election.Term) error { return nil },
		"a final error":   func(context.Context, *election.Term) error { return fabric.ErrClosed }, // of another node
		"its own resign":  func(ctx context.Context, term *election.Term) error { return term.Resign(ctx) },
		"a context error": func(context.Context, *election.Term) error { return context.Canceled },
	} {
		natstest.RunBubble(t, name, func(t *testing.T, s *natstest.Server) {
			// The tenth term lasts long enough for the backoff to start over.
			const longTerm = 10
			want := []time.Duration{100 * ms, 200 * ms, 400 * ms, 800 * ms, 1600 * ms, 3200 * ms, 6400 * ms, 10000 * ms, 10000 * ms, 100 * ms}
			ctx, cancel := context.WithCancelCause(within(t, 5*time.Minute))
			defer cancel(nil)
			stopped := errors.New("stopped")

			var delays []time.Duration
			var ended time.Time
			err := elect(t, join(t, s, "a"), restarting).Lead(ctx, func(ctx context.Context, term *election.Term) error {
				if term.Number() > 1 {
					delays = append(delays, time.Since(ended))
				}
				if term.Number() == longTerm {
					time.Sleep(11 * time.Second)
				}
				if len(delays) == len(want) {
					cancel(stopped)
				}
				ended = time.Now()
				return finish(ctx, term)
			})

			if err != stopped {
				t.Fatalf("Lead = %v, want the cause of its context", err)
			}
			for i, got := range delays {
				if got < want[i] || got > want[i]*5/4+50*ms {
					t.Errorf("delay %d is %v, want %v and its jitter", i, got, want[i])
				}
			}
		})
	}
}

// The leader that fails is close to the server, and fails too slowly for its backoff to grow.
func TestRestartLetsAHealthyCandidateLead(t *testing.T) {
	for name, priority := range map[string]int{"of the same priority": 0, "of a lower priority": 1} {
		natstest.RunBubble(t, name, func(t *testing.T, s *natstest.Server) {
			ctx, cancel := context.WithCancel(t.Context())
			defer cancel()
			cfg := restarting
			cfg.Priority = priority
			var failures atomic.Int32
			failing := startLead(ctx, elect(t, join(t, s, "a"), cfg), func(ctx context.Context, _ *election.Term) error {
				pause.For(ctx, 15*time.Second)
				failures.Add(1)
				return errDiskFull
			})
			distant, link := joinLink(t, s, "b")
			link.Delay(300 * time.Millisecond)

			healthy := elect(t, distant, restarting)
			term := natstest.Must(healthy.Campaign(within(t, time.Minute)))(t)
			time.Sleep(5 * time.Second)
			if got := failures.Load(); got != 1 {
				t.Errorf("a has failed %d times, want 1", got)
			}
			if got := natstest.Must(healthy.Waiting(t.Context()))(t); len(got) != 1 {
				t.Errorf("the candidates are %v, want a", got)
			}

			cancel()
			natstest.Await(t, "Lead", failing)
			resign(t, term)
		})
	}
}

func TestRestartEndsDuringItsBackoff(t *testing.T) {
	for name, tt := range map[string]struct {
		end  func(*testing.T, *fabric.Node, context.CancelFunc)
		want error
	}{
		"with its context": {func(_ *testing.T, _ *fabric.Node, cancel context.CancelFunc) { cancel() }, context.Canceled},
		"with its node":    {func(t *testing.T, n *fabric.Node, _ context.CancelFunc) { leave(t, n) }, fabric.ErrClosed},
	} {
		natstest.RunBubble(t, name, func(t *testing.T, s *natstest.Server) {
			ctx, cancel := context.WithCancel(t.Context())
			defer cancel()
			node := join(t, s, "a")
			result := startLead(ctx, elect(t, node, restarting), func(context.Context, *election.Term) error { return errDiskFull })
			time.Sleep(17 * time.Second) // in the first delay of 10 s

			began := time.Now()
			tt.end(t, node, cancel)
			if err := natstest.Await(t, "Lead", result); !errors.Is(err, tt.want) {
				t.Errorf("Lead = %v, want %v", err, tt.want)
			}
			checkPrompt(t, "Lead", began)
		})
	}
}

func TestRestartReturnsIfTheNodeMayNotLead(t *testing.T) {
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		join(t, s, "a")
		e := elect(t, join(t, s, "b", passive), restarting)
		err := e.Lead(within(t, time.Minute), func(context.Context, *election.Term) error { return nil })
		if !errors.Is(err, fabric.ErrPassive) {
			t.Errorf("Lead = %v, want ErrPassive", err)
		}
	})
}

func TestRestartRetriesACampaignThatFails(t *testing.T) {
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		const claim = "$KV.fab_c_production.c.e.x"
		e := elect(t, join(t, s, "a"), restarting)
		nc := s.Connect()
		natstest.Request(t, nc, claim, []byte("a foreign record"))
		ctx, cancel := context.WithCancel(t.Context())
		defer cancel()
		result := startLead(ctx, e, func(context.Context, *election.Term) error { cancel(); return nil })
		time.Sleep(time.Second)
		natstest.Remove(t, nc, claim)

		if err := natstest.AwaitWithin(t, 5*time.Minute, "a term", result); err != context.Canceled {
			t.Errorf("Lead = %v, want context.Canceled", err)
		}
	})
}

func TestRestartDoesNotRecoverAPanic(t *testing.T) {
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		defer func() {
			if got := recover(); got != errDiskFull {
				t.Errorf("recovered %v, want the function's panic", got)
			}
		}()
		elect(t, join(t, s, "a"), restarting).Lead(within(t, time.Minute), func(context.Context, *election.Term) error { panic(errDiskFull) })
	})
}

// A program may use one Config for a leader and for its jobs.
func TestJobsIgnoreRestart(t *testing.T) {
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		h := newJobHosts(t, s, restarting, workFor(0, errDiskFull))
		defer h.stopAll()
		once := h.callOnce("a", time.Minute)
		natstest.Await(t, "Once", once.ended)
		if !errors.Is(once.err, errDiskFull) {
			t.Errorf("Once = %v, want the job's error", once.err)
		}

		h.follow("b")
		h.at(90)
		h.expectStarts("0 60")
	})
}

func TestRestartExplainsOnceThatReturningResigns(t *testing.T) {
	natstest.Medium(t)
	returnNil := func(context.Context, *election.Term) error { return nil }
	for name, row := range map[string]struct {
		lead    func(context.Context, *election.Term) error
		service bool
		want    int32
	}{
		"nil":              {lead: returnNil, want: 1},
		"nil in a service": {lead: returnNil, service: true, want: 1},
		"an error":         {lead: func(context.Context, *election.Term) error { return errDiskFull }},
		"its own resign":   {lead: func(ctx context.Context, term *election.Term) error { term.Resign(ctx); return nil }},
		"a shutdown":       {lead: func(ctx context.Context, _ *election.Term) error { <-ctx.Done(); return nil }},
	} {
		natstest.RunBubble(t, name, func(t *testing.T, s *natstest.Server) {
			var lines atomic.Int32
			cfg := restarting
			cfg.Service = row.service
			cfg.Logger = natstest.OnLog(func(r slog.Record) {
				if r.Level == slog.LevelInfo && strings.Contains(r.Message, "to keep leading") {
					lines.Add(1)
				}
			})

			elect(t, join(t, s, "a"), cfg).Lead(within(t, 5*time.Second), row.lead)
			if got := lines.Load(); got != row.want {
				t.Errorf("logged the explanation %d times, want %d", got, row.want)
			}
		})
	}
}
