package status

import (
	"context"
	"errors"
	"slices"
	"testing"
	"time"

	"github.com/natsfabric/natsfabric/election"
	"github.com/natsfabric/natsfabric/fabric"
	"github.com/natsfabric/natsfabric/internal/natstest"
)

// A jobFabric runs the hosts of the election x, and reads what status says about them.
type jobFabric struct {
	t *testing.T
	s *natstest.Server
}

// start runs work on a new guest node until stop is called, and then leaves.
func (f jobFabric) start(pid fabric.PID, cfg election.Config, work func(context.Context, *election.Election) error) (stop func()) {
	node := natstest.Must(fabric.Join(f.t.Context(), fabric.Config{Cluster: "c", PID: pid, Conn: f.s.Connect(), Guest: true, Lease: election.JobLease}))(f.t)
	cfg.Name = "x"
	e := natstest.Must(election.New(node, cfg))(f.t)
	ctx, cancel := context.WithCancel(f.t.Context())
	ended := natstest.Go(func() error {
		return errors.Join(work(ctx, e), node.Leave(context.WithoutCancel(ctx)))
	})
	stop = func() {
		if ctx.Err() == nil {
			cancel()
			<-ended
		}
	}
	time.Sleep(time.Second)
	return stop
}

func (f jobFabric) follow(pid fabric.PID, zone string) (stop func()) {
	return f.start(pid, election.Config{}, func(ctx context.Context, e *election.Election) error {
		return e.Each(ctx, hourlyIn{zone: zone}, func(context.Context, *election.Term, time.Time) error { return nil })
	})
}

// expect waits, and then checks the codes of all problems.
func (f jobFabric) expect(after time.Duration, about string, want ...Code) *Fabric {
	f.t.Helper()
	time.Sleep(after)
	read := natstest.Must(Read(f.t.Context(), Config{Cluster: "c", Conn: f.s.Connect()}))(f.t)
	var got []Code
	for _, p := range read.Problems {
		got = append(got, p.Code)
	}
	if !slices.Equal(got, want) {
		f.t.Errorf("%s: the problems are %+v, want %q", about, read.Problems, want)
	}
	return read
}

type hourlyIn struct {
	hourly
	zone string
}

func (h hourlyIn) String() string { return "CRON_TZ=" + h.zone + " @hourly" }

func TestHostsDisagreeOnTheSchedule(t *testing.T) {
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		f := jobFabric{t, s}
		defer f.follow("a", "Europe/Berlin")()
		stop := f.follow("b", "UTC")
		defer stop()
		f.expect(0, "right after the second host started")
		job := f.expect(conflictDelay, "later", CodeJobScheduleConflict).Jobs[0]
		if job.Schedule != "@hourly" || job.TimeZone != "UTC" || len(job.Hosts) != 2 || job.Hosts[0].TimeZone != "Europe/Berlin" {
			t.Errorf("the job is %+v, want the zone of b, and both hosts", job)
		}
		stop()
		if job := f.expect(10*time.Minute, "without the second host").Jobs[0]; job.TimeZone != "Europe/Berlin" {
			t.Errorf("the job is %+v, want the zone of a", job)
		}
	})
}

// A rolling change of the schedule is no problem, unless it stops halfway.
func TestRollingChangeOfASchedule(t *testing.T) {
	natstest.Long(t)
	for name, restartedAs := range map[string]fabric.PID{"the same PID": "a", "a new PID": "c"} {
		natstest.RunBubble(t, name, func(t *testing.T, s *natstest.Server) {
			f := jobFabric{t, s}
			stop := f.follow("a", "UTC")
			defer f.follow("b", "UTC")()
			stop()
			defer f.follow(restartedAs, "Europe/Berlin")()
			f.expect(rolloutTimeout/2, "during the deployment")
			f.expect(rolloutTimeout/2, "after the deployment has missed a host", CodeJobScheduleConflict)
		})
	}
}

func TestNoHostFollowsTheSchedule(t *testing.T) {
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		f := jobFabric{t, s}
		stop := f.follow("a", "UTC")
		f.expect(0, "with a host")
		stop()
		f.expect(0, "without a host", CodeJobNoHost)
		defer f.follow("b", "UTC")()
		f.expect(0, "with another host")
	})
}

func TestPreemptionLoopIsAProblem(t *testing.T) {
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		f := jobFabric{t, s}
		healthy := func(ctx context.Context, _ *election.Term) error { <-ctx.Done(); return nil }
		defer f.start("spare", election.Config{}, func(ctx context.Context, e *election.Election) error { return e.Lead(ctx, healthy) })()
		preferred := election.Config{Priority: 10, Preempt: true}
		stop := f.start("main", preferred, func(ctx context.Context, e *election.Election) error {
			for ctx.Err() == nil {
				_ = e.Lead(ctx, func(context.Context, *election.Term) error { return errors.New("exit code 1") })
				time.Sleep(time.Second)
			}
			return nil
		})
		f.expect(5*time.Second, "after one short term")
		f.expect(15*time.Second, "after two", CodePreemptionLoop)
		stop()
		defer f.start("main", preferred, func(ctx context.Context, e *election.Election) error { return e.Lead(ctx, healthy) })()
		f.expect(time.Minute, "when the preferred host works again")
	})
}
