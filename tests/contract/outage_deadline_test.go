package contract

import (
	"context"
	"testing"
	"time"

	"github.com/natsfabric/natsfabric/election"
	"github.com/natsfabric/natsfabric/fabric"
	"github.com/natsfabric/natsfabric/internal/natstest"
)

// TestTimeAfterDeadline checks the bounds that the comments of some calls give for an outage. The
// outage begins while the call has something to store.
func TestTimeAfterDeadline(t *testing.T) {
	natstest.Gate(t)
	const jobBound = outageLease // and at least 15 s
	for _, row := range []struct {
		name                 string
		disconnected, silent time.Duration // the bounds
		call                 func(c *outageCell) (deadline time.Time)
	}{
		{"Drain", 2500 * time.Millisecond, 2500 * time.Millisecond, func(c *outageCell) time.Time {
			c.term()
			ctx := c.begin()
			c.a.Drain(ctx)
			return deadlineOf(ctx)
		}},
		{"Drain whose work sends", 5 * time.Second, 5 * time.Second, func(c *outageCell) time.Time {
			c.background(func(ctx context.Context) {
				runDo(ctx, c.a, func(ctx context.Context) error {
					<-ctx.Done()
					return c.a.SendMsg(fabric.Held(ctx), &fabric.Message{To: "b", Mode: fabric.Reliable})
				})
			})
			ctx := c.begin()
			c.a.Drain(ctx)
			return deadlineOf(ctx)
		}},
		{"Lead", 0, outageLease, func(c *outageCell) time.Time {
			ctx := natstest.Within(c.t, time.Second)
			runLead(ctx, c.a, func(ctx context.Context) error { c.begin(); <-ctx.Done(); return nil })
			return deadlineOf(ctx)
		}},
		{"Note", jobBound, jobBound, func(c *outageCell) time.Time {
			return c.inJob(func(ctx context.Context, term *election.Term) { term.Note(ctx, 1) })
		}},
		{"Step", jobBound, jobBound, func(c *outageCell) time.Time {
			return c.inJob(func(ctx context.Context, term *election.Term) {
				election.Step(ctx, term, "one", func(context.Context) (int, error) { return 1, nil })
			})
		}},
	} {
		for name, tt := range map[string]struct {
			fault func(*natstest.Link)
			bound time.Duration
		}{
			"disconnected": {(*natstest.Link).Sever, row.disconnected},
			"silent":       {(*natstest.Link).Cut, row.silent},
		} {
			natstest.RunBubble(t, row.name+"/"+name, func(t *testing.T, s *natstest.Server) {
				c := newOutageCell(t, s, func(c *outageCell) context.Context {
					tt.fault(c.link)
					return natstest.Within(t, time.Second)
				})
				late := time.Since(row.call(c))
				t.Logf("%v after the deadline", late)
				if late > tt.bound+100*time.Millisecond {
					t.Errorf("the call has returned %v after its deadline, want at most %v", late, tt.bound)
				}
			})
		}
	}
}

func deadlineOf(ctx context.Context) time.Time {
	deadline, _ := ctx.Deadline()
	return deadline
}

// inJob calls f in a job whose caller has a deadline, after the outage has begun. It returns that
// deadline when f has returned.
func (c *outageCell) inJob(f func(context.Context, *election.Term)) time.Time {
	ctx, returned := natstest.Within(c.t, time.Second), make(chan struct{})
	c.background(func(context.Context) {
		c.election().RunNow(ctx, func(ctx context.Context, term *election.Term) error {
			defer close(returned)
			c.begin()
			f(ctx, term)
			return nil
		})
	})
	<-returned
	return deadlineOf(ctx)
}

// Lead stops waiting for its release in an outage, so the node must store it later.
func TestLeadReleasesAfterOutage(t *testing.T) {
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		c := newOutageCell(t, s, (*outageCell).downBefore)
		runLead(natstest.Within(t, time.Second), c.a, func(ctx context.Context) error { c.begin(); <-ctx.Done(); return nil })
		c.link.Heal()
		natstest.Must(workElection(c.b).Campaign(natstest.Within(t, outageLease/4)))(t)
	})
}
