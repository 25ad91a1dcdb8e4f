//go:build unix

package web_test

import (
	"context"
	"testing"
	"time"

	"github.com/natsfabric/natsfabric/election"
	"github.com/natsfabric/natsfabric/internal/natstest"
	"github.com/natsfabric/natsfabric/status/web"
)

// A daily job is reset by ten days, and its first period then takes until the end of the test.
func TestPageShowsThatAJobIsBehind(t *testing.T) {
	natstest.Slow(t)
	c := newTestFabric(t, web.Config{})
	job := natstest.Must(election.New(c.joinSteadily("a"), election.Config{Name: "invoices"}))(t)
	go job.EachPeriod(t.Context(), election.Every(24*time.Hour), func(ctx context.Context, _ *election.Term, _, _ time.Time) error {
		<-ctx.Done()
		return ctx.Err()
	})
	b := open(t, c.url)
	b.until("#jobs", "covered to")

	natstest.Check(t, job.ResetJob(t.Context(), time.Now().AddDate(0, 0, -10)))

	b.until("#jobs", "behind")
	b.until("#jobs", "covered to 10")
	b.until("#headline", "invoices is behind")
}

func TestPageFreezesTheNextRunInAnOutage(t *testing.T) {
	natstest.Slow(t)
	c := newTestFabric(t, web.Config{})
	job := natstest.Must(election.New(c.joinSteadily("a"), election.Config{Name: "invoices"}))(t)
	go job.EachPeriod(t.Context(), election.Every(time.Minute), func(context.Context, *election.Term, time.Time, time.Time) error { return nil })
	b := open(t, c.url)
	b.until("#jobs", "covered to")
	c.link.Cut()
	b.until("#headline", "has not reached NATS")
	before := b.until("#jobs", "covered to")

	time.Sleep(5 * time.Second) // the page is drawn at least twice

	if got := b.eval("document.getElementById('jobs').textContent"); got != before {
		t.Errorf("5 s later, the job is %q, want %q", got, before)
	}
}
