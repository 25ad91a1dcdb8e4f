package gauge

import (
	"cmp"
	"context"
	"errors"
	"slices"
	"time"

	"github.com/natsfabric/natsfabric/internal/coordination/inside"
	"github.com/natsfabric/natsfabric/status"
)

// The metrics of the whole fabric. Any process can report them, so they remain available when the processes
// that they describe are gone.
var (
	Readable       = &Family{Name: "status_readable", Help: "1 if this process could read the state of the whole fabric, else 0."}
	Problems       = &Family{Name: "problems", Help: "Problems that fabric-node status shows, counting only root causes.", Labels: []string{"severity"}}
	ProblemCodes   = &Family{Name: "problems_by_code", Help: "Problems that fabric-node status shows, including consequences. A code has a sample only while it occurs.", Labels: []string{"code"}}
	ProblemObjects = &Family{Name: "problems_by_object", Help: "1 for each problem that fabric-node status shows, including consequences, for up to 100 objects per code. The object is the election, job, group, lock, set, member or server, and is empty for the whole fabric.", Labels: []string{"code", "severity", "object"}}
	Stalled        = &Family{Name: "stalled", Help: "1 while NATS does not accept writes, so that no member can renew its lease."}
	Led            = &Family{Name: "election_led", Help: "1 if the election has a leader, 0 if its leader failed and no candidate has taken over. After a resignation, 0 for a service and otherwise absent. Absent for jobs.", Labels: []string{"election"}}
	PreemptionLoop = &Family{Name: "election_preemption_loop", Help: "1 while a preferred candidate keeps taking over and failing. Absent otherwise.", Labels: []string{"election"}}
	Unheld         = &Family{Name: "unheld_indices", Help: "Indices or partitions that no running member holds.", Labels: []string{"group"}}
	Reserved       = &Family{Name: "reserved_indices", Help: "Those of the unheld indices or partitions that are reserved for a member that is gone.", Labels: []string{"group"}}
	MailWaiting    = &Family{Name: "mail_waiting_messages", Help: "Durable messages waiting for their receivers."}
	DeadLetters    = &Family{Name: "dead_letters", Help: "Durable messages that no receiver could handle."}

	// The label is job_name, because Prometheus reserves the label job.
	JobSuccess          = &Family{Name: "job_last_success_timestamp", Unit: "seconds", Help: "When the job last succeeded, in Unix time.", Labels: []string{"job_name"}}
	JobDuration         = &Family{Name: "job_last_duration", Unit: "seconds", Help: "The duration of the job's last completed run.", Labels: []string{"job_name"}}
	JobFailed           = &Family{Name: "job_failed", Help: "1 if a run of the job failed, was abandoned or was missed, and none has succeeded since.", Labels: []string{"job_name"}}
	JobOverdue          = &Family{Name: "job_overdue", Help: "1 if the job should have started again by now. For a job that covers every period, 1 while it is behind.", Labels: []string{"job_name"}}
	JobCovered          = &Family{Name: "job_covered_timestamp", Unit: "seconds", Help: "The time up to which a job that covers every period has finished or left out its periods, in Unix time. Absent for other jobs.", Labels: []string{"job_name"}}
	JobSlow             = &Family{Name: "job_slow", Help: "1 while a run has taken three times as long as the job's median, and at least five minutes longer.", Labels: []string{"job_name"}}
	JobHosts            = &Family{Name: "job_hosts", Help: "Processes that follow the job's schedule. Absent if the job has no schedule, or if the number is unknown.", Labels: []string{"job_name"}}
	JobScheduleConflict = &Family{Name: "job_schedule_conflict", Help: "1 while the job's hosts disagree on its schedule or time zone.", Labels: []string{"job_name"}}

	// Locks have no label, because a program may use an unbounded number of names.
	Locks           = &Family{Name: "locks", Help: "Locks that have a holder or a waiter. Beyond 1000, this includes locks that were released within the last second."}
	LockHolders     = &Family{Name: "lock_holders", Help: "Holders of locks, possibly of a sample of 1000 locks."}
	LockWaiters     = &Family{Name: "lock_waiters", Help: "Callers that wait for a lock, possibly of a sample of 1000 locks."}
	LockLongestWait = &Family{Name: "lock_longest_wait", Unit: "seconds", Help: "How long the oldest request for a lock has waited, possibly in a sample of 1000 locks, or 0 if none waits."}

	SetKeys           = &Family{Name: "value_set_keys", Help: "Keys in the set of shared values. Of more than 1000 sets, only the 1000 with the most keys have samples.", Labels: []string{"set"}}
	SetBytes          = &Family{Name: "value_set_bytes", Help: "The sum of the lengths of the set's values.", Labels: []string{"set"}}
	SetKeysLimit      = &Family{Name: "value_set_limit_keys", Help: "How many keys each set can have. Absent if there is no set."}
	ValuesBucket      = &Family{Name: "values_bucket_bytes", Help: "The size of the whole bucket, which is what limits shared values. Absent if there is no set."}
	ValuesBucketLimit = &Family{Name: "values_bucket_limit_bytes", Help: "The size of the bucket from which no shared value can be added or become longer. Absent if there is no set."}

	SeatsTaken   = &Family{Name: "seats_taken", Help: "Slots of lead --at-most that are in use.", Labels: []string{"limit"}}
	SeatsWaiting = &Family{Name: "seats_waiting", Help: "Processes waiting for a slot of lead --at-most.", Labels: []string{"limit"}}

	Behind        = &Family{Name: "stream_behind_messages", Help: "The estimated backlog of the consumer group. Absent if partitions have no owner and the stream cannot be read.", Labels: []string{"group"}}
	BehindAtMost  = &Family{Name: "stream_behind_at_most", Help: "1 while the backlog of the consumer group is only an upper bound, because partitions have no owner.", Labels: []string{"group"}}
	Oldest        = &Family{Name: "stream_oldest", Unit: "seconds", Help: "The age of the oldest message in the consumer group's backlog, or 0 if that is empty or the age is unknown. The delays of postponed keys do not count.", Labels: []string{"group"}}
	StuckKeys     = &Family{Name: "stream_stuck_keys", Help: "Keys whose next message keeps failing, hangs in its handler, or is postponed and needs an operator.", Labels: []string{"group"}}
	PostponedKeys = &Family{Name: "stream_postponed_keys", Help: "Keys whose handler has asked to get their next message later.", Labels: []string{"group"}}
	Skipped       = &Family{Name: "stream_skipped_messages", Help: "Messages that the consumer group has skipped.", Labels: []string{"group"}}
	StreamMembers = &Family{Name: "stream_members", Help: "Members of the consumer group.", Labels: []string{"group"}}
	Failing       = &Family{Name: "stream_failing", Help: "1 while a member of the consumer group keeps failing to read its stream, or to store its outputs or progress.", Labels: []string{"group"}}
	LastSkip      = &Family{Name: "stream_last_auto_skip_timestamp", Unit: "seconds", Help: "When the consumer group last skipped a message without an operator's request, in Unix time. 0 if there is none, or if it has been retried.", Labels: []string{"group"}}
	StreamLost    = &Family{Name: "stream_lost_messages", Help: "Messages that the stream deleted before the consumer group had read them, as counted by its current and recent members.", Labels: []string{"group"}}
	LastLoss      = &Family{Name: "stream_last_loss_timestamp", Unit: "seconds", Help: "When a member of the consumer group last found that messages were deleted unread, in Unix time. 0 if there is no such loss, or if it has been dismissed.", Labels: []string{"group"}}

	PossiblyLost     = &Family{Name: "stream_possibly_lost_messages", Help: "An upper bound for further messages that were deleted unread, in a consumer group that reads only some partitions or subjects and so cannot count them.", Labels: []string{"group"}}
	InvalidPartition = &Family{Name: "stream_invalid_partition_messages", Help: "Messages that the consumer group cannot handle because they have no valid partition number, since they were last dismissed.", Labels: []string{"group"}}
)

// Mail lists the metrics of durable messages, and FabricWide all other metrics of the whole fabric.
var (
	Mail       = []*Family{MailWaiting, DeadLetters}
	FabricWide = []*Family{
		Readable, Problems, ProblemCodes, ProblemObjects, Stalled, Led, PreemptionLoop, Unheld, Reserved,
		JobSuccess, JobDuration, JobFailed, JobOverdue, JobCovered, JobSlow, JobHosts, JobScheduleConflict,
		Locks, LockHolders, LockWaiters, LockLongestWait,
		SetKeys, SetBytes, SetKeysLimit, ValuesBucket, ValuesBucketLimit,
		SeatsTaken, SeatsWaiting, Behind, BehindAtMost, Oldest, StuckKeys, PostponedKeys, Skipped, StreamMembers, Failing, LastSkip, StreamLost, LastLoss,
		PossiblyLost, InvalidPartition,
	}
)

const (
	// maxFabricReaders is the largest fabric in which every member reads the whole fabric on each scrape.
	// In a larger one, that would overload the server.
	maxFabricReaders = 32
	// maxElectionSamples limits the samples of elections that have a leader, because a program may use an
	// unbounded number of names.
	maxElectionSamples = 1000
	// maxSetSamples does the same for the sets of shared values.
	maxSetSamples = 1000
	// readTimeout limits one read of the fabric, and cacheTTL is how long its result is reused.
	readTimeout = 3 * time.Second
	cacheTTL    = time.Second
	// vitalsTimeout is how long members have to report their vitals, from which some problems are derived.
	vitalsTimeout = 500 * time.Millisecond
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
		s.fabricSamples = s.readStatus(ctx)
		s.readAt = time.Now()
	}
	return s.fabricSamples
}

// readStatus reads the fabric. If its bucket has no leader it cannot be read, but the error names the problem.
func (s *Source) readStatus(ctx context.Context) []Sample {
	unreadable := []Sample{{Readable, 0, nil}}
	if !inside.Host(s.node).Control.IsConnected() {
		return unreadable
	}
	f, err := status.Read(ctx, status.Config{Node: s.node, Ask: vitalsTimeout})
	if outage, ok := errors.AsType[*status.OutageError](err); ok {
		return append(unreadable, problemSamples(&status.Fabric{Stalled: true, Problems: []status.Problem{outage.Problem}})...)
	}
	if err != nil {
		return unreadable
	}
	return SamplesOf(f)
}

// SamplesOf returns the metrics of a snapshot.
func SamplesOf(f *status.Fabric) (all []Sample) {
	add := func(f *Family, v float64, labels ...string) { all = append(all, Sample{f, v, labels}) }
	add(Readable, 1)
	all = append(all, problemSamples(f)...)
	for i, e := range f.Elections {
		if !e.Job && !e.Seat && (e.Service || e.Lost != "" || e.Foreign || e.PID != "" && i < maxElectionSamples) {
			add(Led, boolValue(e.PID != ""), e.Name)
		}
		if e.PreemptionLoop != nil {
			add(PreemptionLoop, 1, e.Name)
		}
	}
	for _, g := range f.Groups {
		add(Unheld, float64(g.Total-g.Held), g.Name)
		add(Reserved, float64(g.Reserved), g.Name)
	}
	waiting := 0
	for _, m := range f.Mail {
		waiting += m.Waiting
	}
	if wasRead(f, "locks") {
		add(Locks, float64(f.Locks.Names+f.Locks.Uncounted))
		add(LockHolders, float64(f.Locks.Held))
		add(LockWaiters, float64(f.Locks.Waiting))
		add(LockLongestWait, max(f.Time.Sub(cmp.Or(f.Locks.LongestWaitSince, f.Time)).Truncate(time.Second).Seconds(), 0))
	}
	if wasRead(f, "mail") {
		add(MailWaiting, float64(waiting))
		add(DeadLetters, float64(f.DeadLetters))
	}
	all = append(all, valueSamples(f.Values)...)
	for _, j := range f.Jobs {
		all = append(all, jobSamples(j)...)
	}
	for _, l := range f.Limits {
		add(SeatsTaken, float64(len(l.Seats)), l.Name)
		add(SeatsWaiting, float64(len(l.Waiting)), l.Name)
	}
	for _, s := range f.Streams {
		all = append(all, streamSamples(s, f.Time)...)
	}
	return all
}

func valueSamples(v status.Values) (all []Sample) {
	add := func(f *Family, n int64, labels ...string) { all = append(all, Sample{f, float64(n), labels}) }
	if v.MaxBucketBytes > 0 {
		add(ValuesBucket, v.BucketBytes)
		add(ValuesBucketLimit, v.MaxBucketBytes)
	}
	if len(v.Sets) > 0 {
		add(SetKeysLimit, int64(v.MaxKeys))
	}

	sets := slices.SortedStableFunc(slices.Values(v.Sets), func(a, b status.ValueSet) int { return cmp.Compare(b.Keys, a.Keys) })
	for _, set := range sets[:min(len(sets), maxSetSamples)] {
		add(SetKeys, int64(set.Keys), set.Name)
		add(SetBytes, set.Bytes, set.Name)
	}
	return all
}

func jobSamples(j status.Job) (all []Sample) {
	add := func(f *Family, v float64) { all = append(all, Sample{f, v, []string{j.Name}}) }
	if !j.Success.IsZero() {
		add(JobSuccess, unixSeconds(j.Success))
	}
	add(JobDuration, j.LastTook.Seconds())
	add(JobFailed, boolValue(j.Failing))
	add(JobOverdue, boolValue(j.Overdue))
	if !j.Covered.IsZero() {
		add(JobCovered, unixSeconds(j.Covered))
	}
	add(JobSlow, boolValue(j.Slow))
	add(JobScheduleConflict, boolValue(j.ScheduleConflict))
	if len(j.Hosts) > 0 || j.NoHost {
		add(JobHosts, float64(len(j.Hosts)))
	}
	return all
}

func streamSamples(s status.Stream, now time.Time) (all []Sample) {
	add := func(f *Family, v float64) { all = append(all, Sample{f, v, []string{s.Group}}) }
	if !s.BehindUnknown {
		add(Behind, float64(s.Behind))
		add(BehindAtMost, boolValue(s.BehindAtMost))
	}
	add(Oldest, max(now.Sub(cmp.Or(s.Oldest, now)).Seconds(), 0))
	add(StuckKeys, float64(s.StuckKeys))
	add(PostponedKeys, float64(s.PostponedKeys))
	add(Skipped, float64(s.Skipped))
	add(StreamMembers, float64(s.Members))
	add(Failing, boolValue(s.Error != nil))
	add(LastSkip, unixSeconds(cmp.Or(s.LastAutoSkip, &status.Stuck{}).Since))
	add(StreamLost, float64(s.Lost))
	add(LastLoss, unixSeconds(s.LastLoss))
	add(PossiblyLost, float64(s.PossiblyLost))
	add(InvalidPartition, float64(s.InvalidPartition))
	return all
}

// wasRead reports whether a part of f could be read.
func wasRead(f *status.Fabric, part string) bool {
	return !slices.ContainsFunc(f.Unread, func(u status.Unread) bool { return u.Part == part })
}

// unixSeconds returns t in Unix time, or 0 if t is zero.
func unixSeconds(t time.Time) float64 {
	if t.IsZero() {
		return 0
	}
	return float64(t.UnixMilli()) / 1000
}
