package main

import (
	"context"
	"testing"
	"time"

	"github.com/natsfabric/natsfabric/cmd/fabric-node/internal/exit"
	"github.com/natsfabric/natsfabric/election"
	"github.com/natsfabric/natsfabric/internal/natstest"
)

// Periods that finish while the question is open would run again, although the question said 0.
func TestJobResetChecksAgainAfterItsQuestion(t *testing.T) {
	natstest.Medium(t)
	t.Parallel()
	url, display := natstest.Start(t).URL(), openTerminal(t)
	e := must(election.New(joinShop(t, url, "web-1"), election.Config{Name: "invoices"}))
	finishNewPeriod := func() {
		ctx, cancel := context.WithCancel(t.Context())
		defer cancel()
		began := time.Now()
		ended := natstest.Go(func() error {
			return e.EachPeriod(ctx, election.Every(200*time.Millisecond), func(_ context.Context, _ *election.Term, from, _ time.Time) error {
				if from.After(began) {
					cancel()
				}
				return nil
			})
		})
		_ = natstest.Await(t, "the end of the host", ended) // it was canceled
	}
	args := []string{"job", "reset", "invoices", "--from", "now", "-k", "shop", "-s", url}
	ask := func() <-chan int {
		code := natstest.Go(func() int { return run(t.Context(), args, display.tty, display.tty, display.tty) })
		display.until(t, "Type yes")
		return code
	}
	finishNewPeriod()

	code := ask()
	finishNewPeriod()
	display.typeKeys(t, "yes\n")
	if got := natstest.Await(t, "the exit code", code); got != exit.Failed {
		t.Errorf("after a further period: exit code %d, want %d", got, exit.Failed)
	}
	contains(t, "the terminal", display.close(), "0 periods will run", "has moved on", "job pause invoices")

	display = openTerminal(t)
	code = ask()
	display.typeKeys(t, "yes\n")
	if got := natstest.Await(t, "the exit code", code); got != exit.OK {
		t.Errorf("without a further period: exit code %d, want %d", got, exit.OK)
	}
}
