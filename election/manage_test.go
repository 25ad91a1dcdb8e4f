package election_test

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"testing"
	"time"

	"github.com/natsfabric/natsfabric/election"
	"github.com/natsfabric/natsfabric/fabric"
	"github.com/natsfabric/natsfabric/internal/coordination/inside"
	"github.com/natsfabric/natsfabric/internal/natstest"
)

// The refusal names all processes that would have to stop, not only the leader.
func TestDeleteNamesWaitingCandidates(t *testing.T) {
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		term := campaign(t, electionWithGrace(t, join(t, s, "a"), 0))
		standby := electionWithGrace(t, join(t, s, "b"), 0)
		gaveUp := natstest.Go(func() error { _, err := standby.Campaign(within(t, 5*time.Second)); return err })
		time.Sleep(time.Second)
		err := electionWithGrace(t, join(t, s, "admin"), 0).CheckDelete(t.Context())
		if inUse, ok := errors.AsType[*election.InUseError](err); !ok || !slices.Equal(inUse.Users, []fabric.PID{"a", "b"}) {
			t.Errorf("CheckDelete = %v, want an InUseError that names a and b", err)
		}
		<-gaveUp
		resign(t, term)
	})
}

func TestDelete(t *testing.T) {
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		admin := join(t, s, "admin")
		e := electionWithGrace(t, admin, 0)
		if err := e.Delete(t.Context()); !errors.Is(err, election.ErrNoElection) {
			t.Errorf("Delete of an unknown election = %v, want ErrNoElection", err)
		}
		node, link := joinLink(t, s, "a")
		old := campaign(t, electionWithGrace(t, node, 0))
		natstest.Check(t, old.Put(t.Context(), "cursor", []byte("17")))
		err := e.Delete(t.Context())
		if inUse, ok := errors.AsType[*election.InUseError](err); !ok || !slices.Equal(inUse.Users, []fabric.PID{"a"}) || !old.Valid() {
			t.Errorf("Delete while a leads = %v, want an InUseError that names a", err)
		}
		crash(node, link)
		time.Sleep(2 * ttl)
		natstest.Check(t, e.Delete(within(t, time.Minute)))
		if listed := natstest.Must(election.List(t.Context(), admin))(t); len(listed) > 0 {
			t.Errorf("List after Delete = %+v", listed)
		}
		if err := e.CheckDelete(t.Context()); !errors.Is(err, election.ErrNoElection) {
			t.Errorf("CheckDelete after Delete = %v, want ErrNoElection", err)
		}
		term := campaign(t, e)
		if value, err := term.Get(t.Context(), "cursor"); value != nil || err != nil || term.Token() <= old.Token() {
			t.Errorf("the next term reads %q, %v, with token %d after %d", value, err, term.Token(), old.Token())
		}
		resign(t, term)
		if listed := natstest.Must(election.List(t.Context(), admin))(t); len(listed) != 1 {
			t.Errorf("List after the name was used again = %+v", listed)
		}
	})
}

// A job is in use between its runs too, as long as a process follows its schedule.
func TestDeleteOfAFollowedJob(t *testing.T) {
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		host, admin := jobOf(t, s, "host", election.Config{}), jobOf(t, s, "admin", election.Config{})
		var dues []time.Duration
		ended := natstest.Go(func() error { return host.Each(within(t, 100*time.Second), every(time.Minute), dueRecorder(&dues)) })
		time.Sleep(90 * time.Second)
		if err := admin.Delete(t.Context()); !errors.Is(err, election.ErrInUse) {
			t.Errorf("Delete with a follower = %v, want ErrInUse", err)
		}
		<-ended
		natstest.Check(t, admin.Delete(t.Context()))
		if runs, err := admin.Runs(t.Context()); len(runs) > 0 || err != nil {
			t.Errorf("Runs after Delete = %+v, %v", runs, err)
		}
	})
}

// Just after an outage, a running process has no lease, like one that has crashed.
func TestDeleteWhileAUserHasNoLease(t *testing.T) {
	natstest.Medium(t)
	// This leader does not campaign again, so that the gap after its term is certain to be hit.
	lead := func(ctx context.Context, e *election.Election) error {
		term, err := e.Campaign(ctx)
		if err != nil {
			return err
		}
		<-term.Context().Done()
		return term.Resign(ctx)
	}
	follow := func(ctx context.Context, e *election.Election) error {
		return e.Each(ctx, every(time.Hour), func(context.Context, *election.Term, time.Time) error { return nil })
	}

	for _, tt := range []struct {
		name    string
		use     func(context.Context, *election.Election) error
		returns bool
		delay   time.Duration // of the admin, so that the claim is released before its next attempt
		timeout time.Duration
		want    error
	}{
		{name: "the leader returns", use: lead, returns: true, delay: 50 * time.Millisecond, timeout: time.Minute, want: election.ErrInUse},
		{name: "the follower returns", use: follow, returns: true, timeout: time.Minute, want: election.ErrInUse},
		{name: "the follower has crashed, and the deadline is short", use: follow, timeout: time.Second},
	} {
		natstest.RunBubble(t, tt.name, func(t *testing.T, s *natstest.Server) {
			node, link := joinLink(t, s, "user")
			used := electionWithGrace(t, node, 0)
			ended := natstest.Go(func() error { return tt.use(t.Context(), used) })
			t.Cleanup(func() { <-ended })
			time.Sleep(2 * time.Second)

			link.Sever()
			time.Sleep(ttl + time.Second)
			adminNode, adminLink := joinLink(t, s, "admin", func(c *fabric.Config) { c.Guest = true })
			adminLink.Delay(tt.delay)
			admin := electionWithGrace(t, adminNode, 0)
			if tt.returns {
				time.AfterFunc(time.Second, link.Heal)
			}

			if err := admin.Delete(within(t, tt.timeout)); !errors.Is(err, tt.want) {
				t.Errorf("Delete = %v, want %v", err, tt.want)
			}
		})
	}
}

// The wait for followers that have crashed must not be repeated for each job, or for each host.
func TestDeleteManyJobsOfCrashedFollowers(t *testing.T) {
	natstest.Medium(t)
	const jobs = 20
	run := func(context.Context, *election.Term, time.Time) error { return nil }

	for _, tt := range []struct {
		name  string
		hosts int
	}{
		{name: "one host has all jobs", hosts: 1},
		{name: "each job has its own host", hosts: jobs},
	} {
		natstest.RunBubble(t, tt.name, func(t *testing.T, s *natstest.Server) {
			job := func(node *fabric.Node, i int) *election.Election {
				return elect(t, node, election.Config{Name: fmt.Sprint("job-", i)})
			}

			nodes := make([]*fabric.Node, tt.hosts)
			links := make([]*natstest.Link, tt.hosts)
			for i := range tt.hosts {
				nodes[i], links[i] = joinLink(t, s, fmt.Sprint("host-", i))
			}
			for i := range jobs {
				e := job(nodes[i%tt.hosts], i)
				ended := natstest.Go(func() error { return e.Each(t.Context(), every(time.Hour), run) })
				t.Cleanup(func() { <-ended })
			}
			time.Sleep(2 * time.Second)

			for _, link := range links {
				link.Sever()
			}
			time.Sleep(ttl + time.Second)

			admin, adminLink := joinLink(t, s, "admin", func(c *fabric.Config) { c.Guest = true })
			adminLink.Delay(time.Millisecond)
			ctx := within(t, 10*time.Second)
			for i := range jobs {
				if err := job(admin, i).Delete(ctx); err != nil {
					t.Fatalf("Delete of job %d = %v, want nil", i, err)
				}
			}
		})
	}
}

// A canceled run is not resumed by another host, and the job runs again at its next time.
func TestAskCancel(t *testing.T) {
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		causes := make(chan error, 10) // more than the test can fill
		ctx := within(t, 130*time.Second)
		for _, pid := range []string{"a", "b"} {
			e := jobOf(t, s, pid, election.Config{})
			ended := natstest.Go(func() error {
				return e.Each(ctx, every(time.Minute), func(ctx context.Context, _ *election.Term, due time.Time) error {
					if due.Minute() == 1 {
						<-ctx.Done()
					}
					causes <- context.Cause(ctx)
					return ctx.Err()
				})
			})
			defer func() { <-ended }()
		}
		operator := elect(t, join(t, s, "operator", passive), election.Config{Name: "job"})
		time.Sleep(30 * time.Second)
		if _, err := operator.AskCancel(t.Context()); !errors.Is(err, election.ErrNotRunning) {
			t.Errorf("AskCancel between runs = %v, want ErrNotRunning", err)
		}
		time.Sleep(time.Minute)
		if run, err := operator.AskCancel(within(t, time.Second)); err != nil || run.Result() != "canceled" {
			t.Errorf("AskCancel = %+v, %v, want a canceled run", run, err)
		}
		<-ctx.Done()
		if len(causes) != 2 || !errors.Is(<-causes, election.ErrCanceled) || <-causes != nil {
			t.Errorf("want one canceled run and one that succeeded, got %+v", natstest.Must(operator.Runs(t.Context()))(t))
		}
	})
}

// Any candidate may send the signal, so a leader ignores it unless the request is also stored under the election.
func TestCancelSignalAloneIsIgnored(t *testing.T) {
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		e, other := jobOf(t, s, "a", election.Config{}), inside.Host(join(t, s, "other"))
		_, err := e.Once(t.Context(), time.Hour, func(ctx context.Context, term *election.Term) error {
			natstest.Check(t, other.Signals.Signal("elect-a", fmt.Appendf(nil, `{"op":"cancel","name":"job","token":%d}`, term.Token())))
			time.Sleep(5 * time.Second)
			return ctx.Err()
		})
		natstest.Check(t, err)
	})
}

func TestWaiting(t *testing.T) {
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		leader, observer := electionWithPriority(t, join(t, s, "a"), 0, false), electionWithGrace(t, join(t, s, "eye", passive), 0)
		if _, err := observer.Waiting(t.Context()); !errors.Is(err, election.ErrNoLeader) {
			t.Errorf("Waiting without a leader = %v, want ErrNoLeader", err)
		}
		campaign(t, leader)
		campaignInBackground(t, electionWithPriority(t, join(t, s, "low"), 1, false))
		campaignInBackground(t, electionWithPriority(t, join(t, s, "high"), 2, false))
		guest, link := joinLink(t, s, "crashed", func(c *fabric.Config) { c.Guest = true })
		crashed := electionWithPriority(t, guest, 3, false)
		ended := natstest.Go(func() error { _, err := crashed.Campaign(t.Context()); return err })
		time.Sleep(time.Second)
		crash(guest, link)
		<-ended
		time.Sleep(2 * ttl)
		for _, e := range []*election.Election{observer, leader} {
			got, err := e.Waiting(within(t, time.Second))
			if err != nil || len(got) != 2 || got[0].PID != "high" || got[0].Priority != 2 || got[1].PID != "low" || got[1].Host == "" {
				t.Errorf("Waiting = %+v, %v, want high and then low", got, err)
			}
		}
	})
}
