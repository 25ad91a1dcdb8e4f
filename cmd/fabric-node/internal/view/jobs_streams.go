package view

import (
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/jedib0t/go-pretty/v6/text"

	"github.com/natsfabric/natsfabric/cmd/fabric-node/internal/screen"
	"github.com/natsfabric/natsfabric/internal/base/advice"
	"github.com/natsfabric/natsfabric/status"
)

// maxListedJobs is how many jobs are listed without --all.
const maxListedJobs = 20

func jobNeedsAttention(j status.Job) bool {
	failed := j.Failing || j.Result.Bad() || j.Result == status.Retrying
	return failed || j.Overdue || j.NoHost || j.ScheduleConflict || j.Slow || j.LeftoversKilled || j.Paused != nil
}

// jobsByUrgency returns a copy of jobs, with those that need attention first.
func jobsByUrgency(jobs []status.Job) []status.Job {
	well := slices.DeleteFunc(slices.Clone(jobs), jobNeedsAttention)
	return append(slices.DeleteFunc(slices.Clone(jobs), func(j status.Job) bool { return !jobNeedsAttention(j) }), well...)
}

func jobsTable(f *status.Fabric, all bool) *screen.Table {
	t := screen.NewTable("JOB", "LAST RUN", "ON", ">AGO", ">TOOK", ">HOSTS", "NEXT")
	for i, j := range jobsByUrgency(f.Jobs) {
		if i == maxListedJobs && !all {
			t.Add(fmt.Sprintf("%d more", len(f.Jobs)-i))
			break
		}
		ago, took := "", ""
		if !j.Began.IsZero() {
			ago = screen.Age(f.Time.Sub(j.Began))
		}
		if !j.Ended.IsZero() {
			took = screen.Age(j.Took())
		}
		hosts := "" // unknown for a job that a crontab starts
		if len(j.Hosts) > 0 || j.NoHost {
			hosts = fmt.Sprint(len(j.Hosts))
		}
		t.Add(j.Name, j.Outcome(), j.By, ago, took, hosts, nextRunText(f, j))
	}
	return t
}

// nextRunText says when a job is next due, and how far a job that covers every period has come.
func nextRunText(f *status.Fabric, j status.Job) string {
	due := dueText(f, j)
	if j.Covered.IsZero() {
		return due
	}
	covered := "covered to " + screen.Age(max(f.Time.Sub(j.Covered), 0)) + " ago"
	if due == "" {
		return covered
	}
	return due + "; " + covered
}

func dueText(f *status.Fabric, j status.Job) string {
	switch {
	case j.Paused != nil && j.Paused.Until.IsZero():
		return "paused"
	case j.Paused != nil:
		return "paused for " + screen.Age(j.Paused.Until.Sub(f.Time))
	case j.Result == status.Retrying:
		return "retry in " + screen.Age(max(j.RetryAt.Sub(f.Time), 0))
	case j.Overdue && !j.Covered.IsZero():
		return "behind"
	case j.Overdue:
		return "overdue"
	case j.Next.IsZero():
		return ""
	case j.NoHost:
		return "no host"
	case !j.Next.After(f.Time):
		return "due"
	}
	return "in " + screen.Age(j.Next.Sub(f.Time))
}

func limitsTable(f *status.Fabric) *screen.Table {
	t := screen.NewTable("LIMIT", ">SLOTS", "HELD BY", "WAITING")
	for _, l := range f.Limits {
		var pids, waiting []string
		for _, s := range l.Seats {
			pids = append(pids, string(s.PID))
		}
		for _, pid := range l.Waiting {
			waiting = append(waiting, string(pid))
		}
		t.Add(l.Name, fmt.Sprintf("%d/%d", len(l.Seats), l.AtMost), strings.Join(pids, " "), strings.Join(waiting, " "))
	}
	return t
}

// resetShownFor is how long the reset of a consumer group is shown. It explains a backlog, or the absence of one.
const resetShownFor = 24 * time.Hour

func streamsTable(f *status.Fabric) *screen.Table {
	wasReset := func(s status.Stream) bool { return s.LastReset != nil && f.Time.Sub(s.LastReset.Time) < resetShownFor }
	columns := []string{"STREAM", "GROUP", ">MEMBERS", ">BEHIND", ">OLDEST", ">STUCK", ">SKIPPED"}
	anyPostponed := slices.ContainsFunc(f.Streams, func(s status.Stream) bool { return s.PostponedKeys > 0 })
	if anyPostponed {
		columns = append(columns, ">POSTPONED")
	}
	if slices.ContainsFunc(f.Streams, wasReset) {
		columns = append(columns, "RESET")
	}
	t := screen.NewTable(columns...)
	for _, s := range f.Streams {
		oldest := ""
		if !s.Oldest.IsZero() {
			oldest = screen.Age(f.Time.Sub(s.Oldest))
		}
		row := []any{s.Name, s.Group, s.Members, s.BacklogText(), oldest, s.StuckKeys, s.Skipped}
		if anyPostponed {
			row = append(row, s.PostponedKeys)
		}
		if wasReset(s) {
			row = append(row, fmt.Sprintf("to %d, %s ago", s.LastReset.Sequence, shortAge(f.Time.Sub(s.LastReset.Time))))
		}
		t.Add(row...)
	}
	return t
}

// maxListedStuckKeys is how many stuck keys of each group are listed without --all.
const maxListedStuckKeys = 3

func stuckKeysTable(f *status.Fabric, all bool) (t *screen.Table, rows int) {
	t = screen.NewTable("STUCK", "GROUP", ">MESSAGE", ">ATTEMPTS", "LAST ERROR")
	for _, s := range f.Streams {
		for i, k := range s.Stuck {
			if i < maxListedStuckKeys || all {
				t.Add(k.Key, s.Group, k.Sequence, k.Attempts, k.Failure)
				rows++
			}
		}
	}
	return t, rows
}

// activeElections returns the elections that have a leader or should have one. It omits those of jobs and slots, and
// those of one-off commands that have ended.
func activeElections(f *status.Fabric) []status.Election {
	return slices.DeleteFunc(slices.Clone(f.Elections), func(e status.Election) bool {
		return e.Job || e.Seat || e.PID == "" && e.Lost == "" && !e.Foreign && !e.Service
	})
}

// workloadLines returns top's line for each consumer group, limit and job, up to most lines.
func workloadLines(f *status.Fabric, target advice.Target, width, most int) (lines []string) {
	add := func(name, format string, args ...any) {
		lines = append(lines, pad(name, 16)+" "+strings.TrimRight(pad(fmt.Sprintf(format, args...), width-17), " "))
	}
	for _, s := range f.Streams {
		keys := screen.Plural(s.StuckKeys, "stuck key")
		if s.PostponedKeys > 0 {
			keys += fmt.Sprintf(", %d postponed", s.PostponedKeys)
		}
		add(s.Group, "%s behind in %s, %s", s.BacklogText(), s.Name, keys)
	}
	for _, l := range f.Limits {
		add(l.Name, "%d of %d slots in use, %d waiting", len(l.Seats), l.AtMost, len(l.Waiting))
	}
	if l := f.Locks; l.Names > 0 {
		add("locks", "%d in use, %s", l.Names+l.Uncounted, screen.Plural(l.Waiting, "waiter"))
	}
	if len(f.Values.Sets) > 0 || f.Values.Uncounted {
		add("values", "%s", valuesSummary(f.Values))
	}
	for _, j := range jobsByUrgency(f.Jobs) {
		last := j.Outcome()
		if !j.Began.IsZero() {
			last += fmt.Sprintf(", %s ago on %s", shortAge(f.Time.Sub(j.Began)), j.By)
		}
		add(j.Name, "%s  %s", last, nextRunText(f, j))
	}
	if len(lines) > most && most > 0 {
		return append(lines[:most-1], styled(styleFaint, text.Snip(fmt.Sprintf("and %d more: %s", len(lines)-most+1, target.Command("status")), width, "…")))
	}
	return lines[:min(len(lines), most)]
}
