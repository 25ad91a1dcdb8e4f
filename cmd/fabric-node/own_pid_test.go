package main

import (
	"context"
	"errors"
	"strings"
	"testing"
	"time"

	"github.com/natsfabric/natsfabric/cmd/fabric-node/internal/exit"
	"github.com/natsfabric/natsfabric/election"
	"github.com/natsfabric/natsfabric/internal/natstest"
	"github.com/natsfabric/natsfabric/lock"
)

// An operator in a pod inherits its PID, and its NATS user, whose permissions allow no other PID.
func TestCommandsManageTheMemberWithTheirPID(t *testing.T) {
	t.Parallel()
	addr := serverFor(t, "shared", "pod=admin", "standby=admin")
	url := "nats://pod:p@" + addr
	pod, standby := joinShop(t, url, "pod"), joinShop(t, "nats://standby:p@"+addr, "standby")

	// leadUntilAsked makes pod lead and standby wait. The channel has the cause of the term's end.
	leadUntilAsked := func(t *testing.T, name string) <-chan error {
		term := must(must(election.New(pod, election.Config{Name: name})).Campaign(t.Context()))
		waiting := must(election.New(standby, election.Config{Name: name}))
		go waiting.Campaign(t.Context())
		natstest.Eventually(t, "the standby", func() bool { return len(must(waiting.Waiting(t.Context()))) == 1 })
		return natstest.Go(func() error {
			<-term.Context().Done()
			term.Resign(t.Context())
			return context.Cause(term.Context())
		})
	}
	// follow makes pod the only host of a job that is not due.
	follow := func(t *testing.T, name string) <-chan error {
		e := must(election.New(pod, election.Config{Name: name}))
		ran := make(chan error, 1)
		go e.Each(t.Context(), election.Every(1000*time.Hour), func(context.Context, *election.Term, time.Time) error {
			ran <- nil
			return nil
		})
		natstest.Eventually(t, "the schedule", func() bool { return !must(e.Job(t.Context())).Next.IsZero() })
		return ran
	}
	// runUntilAsked makes pod follow a schedule, with a run in progress.
	runUntilAsked := func(t *testing.T, name string) <-chan error {
		e := must(election.New(pod, election.Config{Name: name}))
		running, cause := make(chan struct{}), make(chan error, 1)
		follow(t, name)
		go e.RunNow(t.Context(), func(ctx context.Context, _ *election.Term) error {
			close(running)
			<-ctx.Done()
			cause <- context.Cause(ctx)
			return ctx.Err()
		})
		natstest.Await(t, "the run", running)
		return cause
	}
	holdUntilAsked := func(t *testing.T, name string) <-chan error {
		held := must(must(lock.New(pod, lock.Config{})).Acquire(t.Context(), name))
		return natstest.Go(func() error {
			<-held.Context().Done()
			held.Release(t.Context())
			return context.Cause(held.Context())
		})
	}

	for name, tt := range map[string]struct {
		start   func(t *testing.T, name string) <-chan error
		command string
		code    int
		prints  string
		// If reaches is set, the command must end the member's work with cause, or start it.
		reaches bool
		cause   error
	}{
		"show":     {start: leadUntilAsked, command: "election show", prints: "standby"},
		"transfer": {start: leadUntilAsked, command: "election transfer", prints: "standby", reaches: true, cause: election.ErrHandOver},
		"resign":   {start: leadUntilAsked, command: "election resign", prints: "pod", reaches: true, cause: election.ErrHandOver},
		"run":      {start: follow, command: "job run", prints: "succeeded on pod", reaches: true},
		"busy":     {start: runUntilAsked, command: "job run", code: exit.Failed, prints: "already running on pod"},
		"cancel":   {start: runUntilAsked, command: "job cancel", prints: "canceled", reaches: true, cause: election.ErrCanceled},
		"revoke":   {start: holdUntilAsked, command: "lock revoke", prints: "pod no longer holds", reaches: true, cause: lock.ErrRevoked},
	} {
		t.Run(name, func(t *testing.T) {
			ended := tt.start(t, name)
			got := expect(t, tt.code, append(strings.Fields(tt.command), name, "-k", "shop", "-s", url, "-i", "pod")...)
			contains(t, "the output", got.out+got.errs, tt.prints)
			if !tt.reaches || t.Failed() {
				return
			}
			if cause := natstest.Await(t, "the member's work", ended); !errors.Is(cause, tt.cause) {
				t.Errorf("the member's work ended with %v, want %v", cause, tt.cause)
			}
		})
	}
}
