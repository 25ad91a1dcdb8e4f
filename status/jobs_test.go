package status

import (
	"context"
	"reflect"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/natsfabric/natsfabric/election"
	"github.com/natsfabric/natsfabric/fabric"
	"github.com/natsfabric/natsfabric/internal/coordination/lease"
	"github.com/natsfabric/natsfabric/internal/coordination/record/electionrecord"
	"github.com/natsfabric/natsfabric/internal/natstest"
)

// TestJobs: what the leaders of an election have stored about a job becomes one value, and a problem if a person must look.
func TestJobs(t *testing.T) {
	at := func(day, hour int) time.Time { return time.Date(2027, 3, day, hour, 0, 0, 0, time.UTC) }
	run := func(change func(*election.Run)) []election.Run {
		r := election.Run{PID: "a", Host: "ams", Began: at(2, 3), Due: at(2, 3), Attempt: 1}
		change(&r)
		return []election.Run{{PID: "a", Host: "ams", Began: at(1, 3), Ended: at(1, 4), Attempt: 1}, r}
	}
	ended := run(func(r *election.Run) { r.Ended = at(2, 4) })
	for _, tt := range []struct {
		about   string
		stored  election.Job
		leader  fabric.PID
		now     time.Time
		result  Result
		problem string
	}{
		{"a night like any other", election.Job{Since: at(1, 1), Next: at(3, 3), Runs: ended}, "", at(2, 9), Succeeded, ""},
		{"in the middle", election.Job{Since: at(1, 1), Next: at(3, 3), Runs: run(func(*election.Run) {})}, "a", at(2, 4), Running, ""},
		{"twice its usual time", election.Job{Since: at(1, 1), Next: at(3, 3), Runs: run(func(*election.Run) {})}, "a", at(2, 5), Running, ""},
		{
			"three times its usual time", election.Job{Since: at(1, 1), Next: at(3, 3), Runs: run(func(*election.Run) {})}, "a", at(2, 6),
			Running, "x has been running on ams for 3h, but usually takes 1h",
		},
		{
			"many times a short time", election.Job{Runs: []election.Run{{Began: at(1, 3), Ended: at(1, 3).Add(time.Second), Attempt: 1}, {PID: "a", Began: at(2, 3), Attempt: 1}}},
			"a", at(2, 3).Add(5 * time.Minute), Running, "",
		},
		{
			"canceled", election.Job{Runs: run(func(r *election.Run) { r.Ended, r.Failure, r.Canceled = at(2, 4), "canceled", true })}, "", at(2, 9),
			Canceled, "",
		},
		{"no host is there", election.Job{Since: at(1, 1), Next: at(3, 3), Runs: ended}, "", at(3, 4), Succeeded, "x is overdue: it last started 1d ago"},
		{
			"it hangs", election.Job{Since: at(1, 1), Next: at(3, 3), Runs: run(func(*election.Run) {})}, "a", at(3, 4),
			Running, "x has been running on ams for 1d, and is due again",
		},
		{
			"it fails", election.Job{Runs: run(func(r *election.Run) { r.Ended, r.Failure = at(2, 4), "exit code 4" })}, "", at(2, 9),
			JobFailed, "x failed on ams 5h ago with exit code 4",
		},
		{
			"its error would act on a terminal", election.Job{Runs: run(func(r *election.Run) { r.Ended, r.Failure = at(2, 4), "\x1b[31m" })}, "", at(2, 9),
			JobFailed, "x failed on ams 5h ago",
		},
		{
			"it ends its processes", election.Job{Runs: run(func(r *election.Run) { r.Attempt = election.MaxAttempts })}, "", at(2, 9),
			GivenUp, "x was abandoned after 3 crashes, the last on ams",
		},
		{
			"nobody goes on", election.Job{Runs: run(func(r *election.Run) { r.Interrupted = at(2, 4) })}, "", at(2, 9),
			Interrupted, "x was interrupted on ams, and no host has resumed it",
		},
		{"a trial was stopped", election.Job{Runs: run(func(r *election.Run) { r.Interrupted, r.Manual = at(2, 4), true })}, "", at(2, 9), Interrupted, ""},
		{
			"no program", election.Job{Runs: run(func(r *election.Run) { r.Interrupted, r.Failure = at(2, 3), "not found" })}, "", at(2, 4),
			Interrupted, "x could not start on ams 1h ago, and no other host has run it",
		},
		{
			"no host was there", election.Job{Since: at(1, 1), Next: at(3, 3), Runs: run(func(r *election.Run) { r.Ended, r.Attempt, r.Failure = at(2, 9), 0, "missed" })},
			"", at(2, 9), Missed, "x was missed 6h ago: no host was running in time",
		},
		{
			"its record was lost", election.Job{Since: at(2, 9), Next: at(3, 3), Runs: run(func(r *election.Run) { r.Ended, r.Attempt, r.Failure = at(2, 9), 0, electionrecord.LostJobText })},
			"", at(2, 9), Missed, "x may have been missed 6h ago: NATS lost the job's record",
		},
		{
			"two teams", election.Job{Runs: ended, Rivals: []string{"other"}}, "", at(2, 9), Succeeded,
			"two different jobs are named x, so one of them is skipped",
		},
		{
			"its upload was killed", election.Job{Runs: run(func(r *election.Run) { r.Ended, r.LeftoversKilled = at(2, 4), true })}, "", at(2, 9),
			Succeeded, "x left processes behind on ams, which were killed, so its work may be incomplete",
		},
		{
			"it will be retried", election.Job{Period: 12 * time.Hour, Runs: run(func(r *election.Run) { r.Ended, r.Failure, r.RetryAt = at(2, 4), "exit code 4", at(2, 9) })}, "", at(2, 9),
			Retrying, "",
		},
		{
			"no host retries it", election.Job{Period: 12 * time.Hour, Runs: run(func(r *election.Run) { r.Ended, r.Failure, r.RetryAt = at(2, 4), "exit code 4", at(2, 8) })}, "", at(2, 9),
			JobFailed, "x failed on ams 5h ago with exit code 4",
		},
		{"a crontab without hosts", election.Job{Period: 12 * time.Hour, Runs: ended}, "", at(3, 16), Succeeded, "x is overdue: it last started 1d ago"},
		{"a crontab", election.Job{Period: 12 * time.Hour, Runs: ended}, "", at(3, 4), Succeeded, ""},
	} {
		f := &Fabric{Cluster: "c", Env: fabric.DefaultEnv, Time: tt.now, Jobs: []Job{jobOf("x", summarizeJob(&tt.stored), tt.leader, tt.now)}}
		f.findProblems()
		var texts []string
		for _, p := range f.Problems {
			texts = append(texts, p.Text)
			if p.Next != "fabric-node job show x -k c -e production" || strings.Contains(p.Fix, "read its log on ams") != (tt.result == JobFailed) {
				t.Errorf("%s: the next command is %q, the fix %q", tt.about, p.Next, p.Fix)
			}
		}
		if got := strings.Join(texts, "; "); f.Jobs[0].Result != tt.result || got != tt.problem {
			t.Errorf("%s: %s, %q; want %s, %q", tt.about, f.Jobs[0].Result, got, tt.result, tt.problem)
		}
	}
}

// A crontab calls for six weeks. From the third on, its job is overdue whenever a call has not come, and at no other time.
func TestOverdue(t *testing.T) {
	nightly := func(day, hour int) bool { return hour == 3 }
	for _, tt := range []struct {
		about string
		line  func(day, hour int) bool // day 0 is a Monday
		away  []int                    // the days without a host
	}{
		{"each night", nightly, []int{15, 17, 18, 23, 40}},
		{"each night of working days", func(day, hour int) bool { return day%7 < 5 && hour == 3 }, []int{29}},
		{"each hour", func(int, int) bool { return true }, []int{15, 17, 20}},
		{"each hour of work", func(day, hour int) bool { return day%7 < 5 && hour >= 8 && hour < 18 && hour != 12 }, []int{15, 17}},
		{"Mondays and Tuesdays", func(day, hour int) bool { return day%7 < 2 && hour == 3 }, nil},
	} {
		var stored election.Job
		monday := time.Date(2027, 3, 1, 0, 0, 0, 0, time.UTC)
		for i := range 6 * 7 * 24 {
			now, day, hour := monday.Add(time.Duration(i)*time.Hour), i/24, i%24
			away := slices.Contains(tt.away, day)
			if tt.line(day, hour) && !away {
				recordJobCall(&stored, now)
			}
			certain := away && hour == 23 || !away && !slices.Contains(tt.away, day-1) // not between a missed call and the next
			if _, overdue := estimateNextCall(summarizeJob(&stored), time.Time{}, now.Add(30*time.Minute)); day >= 14 && certain && overdue != away {
				t.Errorf("%s: on day %d at %d:30 the job is overdue: %t", tt.about, day, hour, overdue)
			}
		}
	}
}

// A monthly job that began in February is not overdue at the end of longer months.
func TestMonthlyJob(t *testing.T) {
	var stored election.Job
	for month := range 14 {
		first := time.Date(2027, time.February+time.Month(month), 1, 3, 0, 0, 0, time.UTC)
		_, early := estimateNextCall(summarizeJob(&stored), time.Time{}, first)
		if _, late := estimateNextCall(summarizeJob(&stored), time.Time{}, first.AddDate(0, 0, 6)); early || late != (month >= 2) {
			t.Errorf("overdue at the call of %v: %t; without it, six days later: %t", first, early, late)
		}
		recordJobCall(&stored, first)
	}
}

// recordJobCall updates the job's record as package election does for a call that runs the job.
func recordJobCall(stored *election.Job, now time.Time) {
	if n := len(stored.Runs); n > 0 {
		p := election.Pause{From: stored.Runs[n-1].Due, For: now.Sub(stored.Runs[n-1].Due)}
		if n := len(stored.Pauses); n == 0 || stored.Pauses[n-1].From.Day() != p.From.Day() {
			stored.Pauses = append(stored.Pauses[max(0, n-8):], p)
		} else if p.For > stored.Pauses[n-1].For {
			stored.Pauses[n-1] = p
		}
	}
	stored.Runs = append(stored.Runs[max(0, len(stored.Runs)-9):], election.Run{Due: now, Began: now, Ended: now, Attempt: 1})
}

// The history has one sentence for each run, and none for a process that only looked.
func TestJobEvents(t *testing.T) {
	claim := func(state string, term uint64, r *lease.JobReport) lease.ClaimRecord {
		return lease.ClaimRecord{State: state, Term: term, Job: r}
	}
	held := claim("held", 1, &lease.JobReport{By: "host-a"})
	ended := func(result Result, failure string, took time.Duration) lease.ClaimRecord {
		return claim("released", 1, &lease.JobReport{By: "host-a", Result: string(result), Failure: failure, TookMS: took.Milliseconds()})
	}
	after := func(term uint64, result Result) lease.ClaimRecord {
		return lease.ClaimRecord{State: "held", Term: term, LastJob: &lease.JobReport{By: "host-a", Result: string(result)}}
	}
	for _, tt := range []struct {
		before, now lease.ClaimRecord
		want        string
	}{
		{lease.ClaimRecord{}, held, ""},
		{held, held, ""},
		{held, ended("", "", 0), ""},
		{held, ended(Succeeded, "", 12*time.Minute+time.Second), "x succeeded on host-a in 12 min"},
		{held, ended(Succeeded, "", 2*time.Hour-time.Second), "x succeeded on host-a in 2 h 0 min"},
		{held, ended(JobFailed, "exit code 4", 0), "x failed on host-a with exit code 4"},
		{held, ended(Interrupted, "election: job not begun: no disk", 0), "x could not start on host-a: no disk"},
		{held, ended(Missed, "", 0), "x was missed: no host was running in time"},
		{held, ended(Missed, electionrecord.LostJobText, 0), "x may have been missed: NATS lost the job's record"},
		{held, claim("held", 2, nil), "x was interrupted on host-a, because its process crashed or lost its lease"},
		{ended(Succeeded, "", 0), after(2, Succeeded), ""},
		{lease.ClaimRecord{}, after(2, Succeeded), ""},
		// The recorder has missed the end of a term, or all of it.
		{held, after(2, ""), ""},
		{held, after(2, Succeeded), "x succeeded on host-a in 0 s"},
		{ended("", "", 0), after(3, Succeeded), "x succeeded on host-a in 0 s"},
	} {
		events, isJob := jobEvent("x", tt.before, tt.now)
		var got strings.Builder
		for _, e := range events {
			got.WriteString(e.Text)
		}
		if got.String() != tt.want || isJob != (tt.now.Job != nil) {
			t.Errorf("jobEvent = %q, %t, want %q", got.String(), isJob, tt.want)
		}
	}
}

func TestLimits(t *testing.T) {
	f := &Fabric{
		Members: []Member{
			{PID: "a", Incarnation: 4, Meta: electionrecord.LimitMeta("x", 2, 0)}, {PID: "b", Incarnation: 1, Meta: electionrecord.LimitMeta("x", 2, 0)},
			{PID: "c", Incarnation: 3, Meta: electionrecord.LimitMeta("x", 1, 0)}, {PID: "d", Incarnation: 2, Meta: electionrecord.LimitMeta("x", 2, 0)},
			{PID: "e", Meta: electionrecord.LimitMeta("\x1b", 2, 0)}, {PID: "f"},
		},
		Elections: []Election{{Name: "x", PID: "a"}, {Name: electionrecord.SlotElection("x", 1), PID: "d"}, {Name: electionrecord.SlotElection("x", 2), PID: "b"}},
	}
	want := []Limit{{Name: "x", AtMost: 2, Seats: []Seat{{Number: 1, PID: "d"}, {Number: 2, PID: "b"}}, Waiting: []fabric.PID{"c", "a"}}}
	if got := limitsOf(f); !reflect.DeepEqual(got, want) {
		t.Errorf("limitsOf = %+v, want %+v", got, want)
	}
}

// A job is listed while its first run lasts, although every election has a leader.
func TestRunningJobIsListed(t *testing.T) {
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		node := natstest.Must(fabric.Join(t.Context(), fabric.Config{Cluster: "c", Conn: s.Connect(), Guest: true}))(t)
		defer node.Leave(context.WithoutCancel(t.Context()))
		e := natstest.Must(election.New(node, election.Config{Name: "x"}))(t)
		_, err := e.Once(t.Context(), time.Hour, func(ctx context.Context, _ *election.Term) error {
			f, err := Read(ctx, Config{Cluster: "c", Conn: s.Connect()})
			if err == nil && (len(f.Jobs) != 1 || f.Jobs[0].Result != Running) {
				t.Errorf("the jobs are %+v, want one that runs", f.Jobs)
			}
			return err
		})
		natstest.Check(t, err)
	})
}

// A job with a schedule is listed before its first run. It is overdue if its hosts have gone by then.
func TestNewJobIsListed(t *testing.T) {
	natstest.Medium(t)
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		node := natstest.Must(fabric.Join(t.Context(), fabric.Config{Cluster: "c", Conn: s.Connect(), Guest: true}))(t)
		e := natstest.Must(election.New(node, election.Config{Name: "x"}))(t)
		ctx := natstest.Within(t, 10*time.Second)
		_ = e.Each(ctx, hourly{}, func(context.Context, *election.Term, time.Time) error { return nil })
		natstest.Check(t, node.Leave(t.Context()))
		const noHost = "no host follows the schedule of x, so it will not run"
		for _, want := range []string{noHost, noHost + "x is overdue: its first run was due 1h ago"} {
			f := natstest.Must(Read(t.Context(), Config{Cluster: "c", Conn: s.Connect()}))(t)
			var got strings.Builder
			for _, p := range f.Problems {
				got.WriteString(p.Text)
			}
			if len(f.Jobs) != 1 || f.Jobs[0].Result != NotRunYet || f.Jobs[0].Next.IsZero() || got.String() != want {
				t.Errorf("the jobs are %+v, the problems %q; want one that has not run, and %q", f.Jobs, got.String(), want)
			}
			time.Sleep(2 * time.Hour)
		}
	})
}

type hourly struct{}

func (hourly) Next(after time.Time) time.Time { return after.Truncate(time.Hour).Add(time.Hour) }

func TestEventsOfSeatsAreAboutTheirLimit(t *testing.T) {
	for _, e := range []Event{{Type: Leader, Name: electionrecord.SlotElection("gz", 2)}, {Type: Failed, PID: fabric.PID(electionrecord.LimitCallerPID("gz"))}} {
		if !e.About("gz") || e.About("g") {
			t.Errorf("%+v is about gz: %v, about g: %v; want only the first", e, e.About("gz"), e.About("g"))
		}
	}
}
