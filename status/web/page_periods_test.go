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
