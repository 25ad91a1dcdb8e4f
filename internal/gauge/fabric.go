package gauge

import (
	"cmp"
	"context"
	"slices"
	"time"

	"github.com/natsfabric/natsfabric/internal/inside"
	"github.com/natsfabric/natsfabric/status"
)

// The metrics of the whole fabric. Any process can report them, so they remain available when the processes
// that they describe are gone.
var (
	Readable     = &Family{Name: "status_readable", Help: "1 if this process could read the state of the whole fabric, else 0."}
	Problems     = &Family{Name: "problems", Help: "Problems that fabric-node status shows, counting only root causes.", Label: "severity"}
	ProblemCodes = &Family{Name: "problems_by_code", Help: "Problems that fabric-node status shows, including consequences. A code has a sample only while it occurs.", Label: "code"}
	Stalled      = &Family{Name: "stalled", Help: "1 while NATS does not accept writes, so that no member can renew its lease."}
	Led          = &Family{Name: "election_led", Help: "1 if the election has a leader, 0 if its leader failed and no candidate has taken over. Absent for jobs and after a resignation.", Label: "election"}
	Unheld       = &Family{Name: "unheld_indices", Help: "Indices or partitions that no running member holds.", Label: "group"}
	Reserved     = &Family{Name: "reserved_indices", Help: "Those of the unheld indices or partitions that are reserved for a member that is gone.", Label: "group"}
	MailWaiting  = &Family{Name: "mail_waiting_messages", Help: "Durable messages waiting for their receivers."}
	DeadLetters  = &Family{Name: "dead_letters", Help: "Durable messages that no receiver could handle."}

	// The label is job_name, because Prometheus reserves the label job.
	JobSuccess  = &Family{Name: "job_last_success_timestamp", Unit: "seconds", Help: "When the job last succeeded, in Unix time.", Label: "job_name"}
	JobDuration = &Family{Name: "job_last_duration", Unit: "seconds", Help: "The duration of the job's last completed run.", Label: "job_name"}
	JobFailed   = &Family{Name: "job_failed", Help: "1 if the last run of the job failed, was abandoned or was missed.", Label: "job_name"}
	JobOverdue  = &Family{Name: "job_overdue", Help: "1 if the job should have started again by now.", Label: "job_name"}

	SeatsTaken   = &Family{Name: "seats_taken", Help: "Slots of lead --at-most that are in use.", Label: "limit"}
	SeatsWaiting = &Family{Name: "seats_waiting", Help: "Processes waiting for a slot of lead --at-most.", Label: "limit"}

	Behind        = &Family{Name: "stream_behind_messages", Help: "The estimated backlog of the consumer group. Absent if the group has no members and its stream cannot be read.", Label: "group"}
	Oldest        = &Family{Name: "stream_oldest", Unit: "seconds", Help: "The age of the oldest message in the consumer group's backlog, or 0 if that is empty or the age is unknown.", Label: "group"}
	StuckKeys     = &Family{Name: "stream_stuck_keys", Help: "Keys whose next message keeps failing or hangs in its handler.", Label: "group"}
	Skipped       = &Family{Name: "stream_skipped_messages", Help: "Messages that the consumer group has skipped.", Label: "group"}
	StreamMembers = &Family{Name: "stream_members", Help: "Members of the consumer group.", Label: "group"}
	Failing       = &Family{Name: "stream_failing", Help: "1 while a member of the consumer group keeps failing to read its stream, or to store its outputs or progress.", Label: "group"}
	LastSkip      = &Family{Name: "stream_last_auto_skip_timestamp", Unit: "seconds", Help: "When the consumer group last skipped a message without an operator's request, in Unix time. 0 if there is none, or if it has been retried.", Label: "group"}
	StreamLost    = &Family{Name: "stream_lost_messages", Help: "Messages that the stream deleted before the consumer group had read them, as counted by its current and recent members.", Label: "group"}
	LastLoss      = &Family{Name: "stream_last_loss_timestamp", Unit: "seconds", Help: "When a member of the consumer group last found that messages were deleted unread, in Unix time, or 0.", Label: "group"}
)

// Mail lists the metrics of durable messages, and FabricWide all other metrics of the whole fabric.
var (
	Mail       = []*Family{MailWaiting, DeadLetters}
	FabricWide = []*Family{
		Readable, Problems, ProblemCodes, Stalled, Led, Unheld, Reserved, JobSuccess, JobDuration, JobFailed, JobOverdue,
		SeatsTaken, SeatsWaiting, Behind, Oldest, StuckKeys, Skipped, StreamMembers, Failing, LastSkip, StreamLost, LastLoss,
	}
)

const (
	// maxFabricReaders is the largest fabric in which every member reads the whole fabric on each scrape.
	// In a larger one, that would overload the server.
	maxFabricReaders = 32
	// maxElectionSamples limits the samples of elections that have a leader, because a program may use an
	// unbounded number of names.
	maxElectionSamples = 1000
	// readTimeout limits one read of the fabric, and cacheTTL is how long its result is reused.
	readTimeout = 3 * time.Second
	cacheTTL    = time.Second
)

// ReadFabric reads the state of the fabric from NATS, and returns the metrics in Mail and FabricWide. If
// the fabric has more than maxFabricReaders members, only the coordinator and passive nodes return any.
func (s *Source) ReadFabric(ctx context.Context) []Sample {
	host := inside.Host(s.node)
	view, _ := host.Members.View()
	if _, member := view.Find(string(s.node.PID())); member && len(view.Members) > maxFabricReaders && view.PID != string(s.node.PID()) {
		return nil
	}
	select {
	case s.readSem <- struct{}{}:
		defer func() { <-s.readSem }()
	case <-ctx.Done():
		return nil
	}
	if time.Since(s.readAt) >= cacheTTL {
		ctx, cancel := context.WithTimeout(ctx, readTimeout)
		defer cancel()
		s.fabricSamples = []Sample{{Readable, "", 0}}
		if host.Control.IsConnected() {
			if f, err := status.Read(ctx, status.Config{Node: s.node}); err == nil {
				s.fabricSamples = SamplesOf(f)
			}
		}
		s.readAt = time.Now()
	}
	return s.fabricSamples
}

// SamplesOf returns the metrics of a snapshot.
func SamplesOf(f *status.Fabric) (all []Sample) {
	add := func(f *Family, of string, v float64) { all = append(all, Sample{f, of, v}) }
	add(Readable, "", 1)
	add(Stalled, "", boolValue(f.Stalled))
	causes, codes := map[status.Severity]float64{}, map[status.Code]int{}
	for _, p := range f.Problems {
		causes[p.Severity] += boolValue(!p.Follows)
		codes[p.Code] += 1 + len(p.Also)
	}
	for code, n := range codes {
		add(ProblemCodes, string(code), float64(n))
	}
	add(Problems, string(status.Critical), causes[status.Critical])
	add(Problems, string(status.Warning), causes[status.Warning])
	for i, e := range f.Elections {
		if !e.Job && !e.Seat && (e.Lost != "" || e.Foreign || e.PID != "" && i < maxElectionSamples) {
			add(Led, e.Name, boolValue(e.PID != ""))
		}
	}
	for _, g := range f.Groups {
		add(Unheld, g.Name, float64(g.Total-g.Held))
		add(Reserved, g.Name, float64(g.Reserved))
	}
	waiting := 0
	for _, m := range f.Mail {
		waiting += m.Waiting
	}
	if !slices.ContainsFunc(f.Unread, func(u status.Unread) bool { return u.Part == "mail" }) {
		add(MailWaiting, "", float64(waiting))
		add(DeadLetters, "", float64(f.DeadLetters))
	}
	for _, j := range f.Jobs {
		if !j.Success.IsZero() {
			add(JobSuccess, j.Name, unixSeconds(j.Success))
		}
		add(JobDuration, j.Name, j.LastTook.Seconds())
		add(JobFailed, j.Name, boolValue(j.Result.Bad()))
		add(JobOverdue, j.Name, boolValue(j.Overdue))
	}
	for _, l := range f.Limits {
		add(SeatsTaken, l.Name, float64(len(l.Seats)))
		add(SeatsWaiting, l.Name, float64(len(l.Waiting)))
	}
	for _, s := range f.Streams {
		if !s.BehindUnknown {
			add(Behind, s.Group, float64(s.Behind))
		}
		add(Oldest, s.Group, max(f.Time.Sub(cmp.Or(s.Oldest, f.Time)).Seconds(), 0))
		add(StuckKeys, s.Group, float64(s.StuckKeys))
		add(Skipped, s.Group, float64(s.Skipped))
		add(StreamMembers, s.Group, float64(s.Members))
		add(Failing, s.Group, boolValue(s.Error != nil))
		add(LastSkip, s.Group, unixSeconds(cmp.Or(s.LastAutoSkip, &status.Stuck{}).Since))
		add(StreamLost, s.Group, float64(s.Lost))
		add(LastLoss, s.Group, unixSeconds(s.LastLoss))
	}
	return all
}

// unixSeconds returns t in Unix time, or 0 if t is zero.
func unixSeconds(t time.Time) float64 {
	if t.IsZero() {
		return 0
	}
	return float64(t.UnixMilli()) / 1000
}
