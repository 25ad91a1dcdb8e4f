package election

import (
	"cmp"
	"fmt"
	"log/slog"
	"time"
	"unicode/utf8"

	"github.com/natsfabric/natsfabric/internal/names"
)

// Config configures a node's participation in an election. Only Name is required.
type Config struct {
	// Name identifies the election. It has at most 64 letters, digits, '_' and '-'.
	Name string

	// Grace is the time that the leader's work has to stop: the term's context is canceled that
	// long before another process can take the claim. The default is 0. Grace must be less than
	// half the node's Lease, so less than 2.5 s for a Lease of 5 s. The reason is that renewals can
	// be 3/8 of a lease apart, or 1/4 on a replicated bucket. The larger Grace is, the sooner a
	// slow server ends a term.
	Grace time.Duration

	// HoldOnSuspend keeps the term when the lease expires because the bucket accepts no writes. The
	// term's context then stays active while Valid returns false, until either the lease is renewed
	// and the term resumes, or another process ends the term. Use HoldOnSuspend only for work that
	// fences every effect, or calls Valid before each effect. By default the term ends.
	//
	// If a fence refuses a write, return that error from the function of Lead. [Election.Lead] then
	// waits up to a lease for NATS, and campaigns again if the term turns out to be lost.
	HoldOnSuspend bool

	// Failover says when this node, as a candidate, takes over from a leader that has crashed. The default
	// is [Lease].
	Failover Failover

	// Priority ranks the candidates: when the claim is free, the highest Priority leads next. Among equals,
	// the candidate that has been in the fabric longest usually wins, but its head start is only a
	// few milliseconds. Priority alone never displaces a leader. The default is 0.
	Priority int

	// Preempt makes this node, while it campaigns, ask a leader with a lower Priority to hand over. The
	// leader stops its work first. [Election.Try] never preempts.
	//
	// If the leadership falls back to a lower Priority within a minute of a preemption, the next
	// preemption is delayed by 10 s. The delay doubles with each such short term, up to an hour, so
	// that a preferred process that keeps failing does not keep stopping a healthy leader.
	// [Election.AskTransfer] is never delayed.
	Preempt bool

	// Service says that the election should have a leader at all times. Package status then reports
	// any time without one, even after an orderly shutdown, until [Election.Delete] retires the
	// election. A term also counts as failed if, within its first minute, the process crashes or
	// the function of [Election.Lead] returns without having been asked to stop.
	//
	// Give all candidates the same value, because the value of the last leader applies. Jobs ignore
	// Service.
	Service bool

	// Restart makes [Election.Lead] campaign again when its function has returned, so that Lead
	// ends only when its context is canceled, the node ends or the function panics. Set Restart for
	// long-running work: otherwise a short fault of a database ends every candidate in turn. The
	// candidates of an election need not agree on Restart. Campaign and Try ignore Restart, and so
	// do jobs, which have Attempts.
	//
	// Lead logs and stores the function's error as without Restart, and resigns, so that a healthy
	// candidate can take over. Lead then waits, and the node is not a candidate meanwhile. The
	// delay doubles from about 100 ms to about 10 s. It starts over at 100 ms if more than 10 s
	// pass between the start of a campaign and the function's return. The delay is at least a
	// second if other candidates were waiting. If the function returns nil, Lead resigns and waits
	// in the same way, but the term does not count as failed, except in the case that Service
	// describes.
	//
	// Lead still returns if this node may not lead, with an error that wraps [fabric.ErrPassive],
	// [fabric.ErrNotCandidate] or, before its first term, [fabric.ErrPermission].
	Restart bool

	// Command names the program or function that does the job, as with [Election.Each]. It is UTF-8
	// of up to 256 bytes, and every observer can read it with each run. Command also reveals two
	// different jobs that share a name by mistake: see [ErrNameTaken]. By default, runs show the
	// name of the function, and no clash is detected.
	Command string

	// MaxLate is how late [Election.Each] may start a job if no process was running when it was
	// due. A run that would start later is recorded as missed, and the job waits for its next
	// scheduled time. The default is [DefaultMaxLate], one hour. With that default, a job that was
	// due at 03:00 still runs if the first process starts at 03:50, but not at 04:10.
	//
	// MaxLate does not limit other delays. A process that was running when the job was due starts
	// the job however long NATS was unavailable or the previous run took, and an interrupted run is
	// resumed at least until the job's next time. If a job must never start late, let it check its
	// due time against the clock.
	//
	// [Election.EachPeriod] leaves out no period, so it refuses MaxLate, Overlap and Attempts.
	MaxLate time.Duration

	// Overlap says what [Election.Each] does about a scheduled time that passes during a run. The default is
	// [OverlapQueue].
	Overlap Overlap

	// Attempts is how often the job of [Election.Once] or [Election.Each] may fail in one run. The
	// default is 1, so a failed run is not retried. A retry gets the run's steps and checkpoints,
	// and goes to another process if one is waiting. There are no more retries once the job's next
	// time has come, or its period is over. Manual and canceled runs are not retried. Crashes do
	// not count, because they have their own limit, [MaxAttempts]. Failures after an outage of NATS
	// count toward MaxAttempts too, and such a run is resumed even if Attempts is 1.
	//
	// Give all processes of a job the same value. A process whose own limit is reached leaves the
	// retry to the other processes.
	Attempts int

	// Backoff is the delay before the first retry of a failed run. Each further delay is twice as
	// long, up to MaxBackoff. The process that failed waits a second longer, so that another
	// process gets the retry first.
	//
	// The defaults are [DefaultBackoff] and [DefaultMaxBackoff]. If only one field is set, the default of the other
	// is adjusted so that Backoff does not exceed MaxBackoff.
	Backoff, MaxBackoff time.Duration

	// Logger receives state changes, and errors that no call returns. The default is the node's Logger.
	Logger *slog.Logger
}

// The defaults of Config.MaxLate, Config.Backoff and Config.MaxBackoff.
const (
	DefaultMaxLate    = time.Hour
	DefaultBackoff    = 10 * time.Second
	DefaultMaxBackoff = 10 * time.Minute
)

// An Overlap says what happens if a job is due while it is still running. A job never runs twice at
// once.
type Overlap uint8

const (
	// OverlapQueue runs the job once more afterwards, for all times that have passed during the run.
	OverlapQueue Overlap = iota
	// OverlapSkip leaves out the times that pass during a run, and records that in [Run].Skipped.
	OverlapSkip
)

// A Failover says what a candidate accepts as proof that the leader has crashed.
type Failover uint8

const (
	// Lease waits until the leader's lease has expired.
	Lease Failover = iota
	// Proof also accepts the kernel's report that the leader's process has exited, and then takes over
	// within milliseconds. This node must be on the same machine, and must have seen that process running.
	// A leader that is paused, disconnected or on another machine keeps its lease. Proof works only on
	// Linux, among processes that share their PID and time namespaces.
	//
	// The leader's child processes may outlive it, and its messages may still arrive, so fence both. Do not
	// use Proof in virtual machines that are cloned while they run.
	Proof
)

func (c Config) withDefaults(lease time.Duration) (Config, error) {
	if err := names.Check("election", c.Name); err != nil {
		return c, err
	}
	if c.Grace < 0 || c.Grace >= lease/2 {
		return c, &ConfigError{"Grace", fmt.Sprintf("%v must be at least 0 and less than half the lease of %v", c.Grace, lease)}
	}
	if c.Failover > Proof {
		return c, &ConfigError{"Failover", fmt.Sprintf("%d is neither Lease nor Proof", c.Failover)}
	}
	if len(c.Command) > maxTextBytes {
		return c, &ConfigError{"Command", fmt.Sprintf("it has %d bytes, and the limit is %d", len(c.Command), maxTextBytes)}
	}
	if !utf8.ValidString(c.Command) {
		return c, &ConfigError{"Command", fmt.Sprintf("%q is not valid UTF-8", c.Command)}
	}
	if c.MaxLate < 0 {
		return c, &ConfigError{"MaxLate", fmt.Sprintf("%v is negative", c.MaxLate)}
	}
	switch {
	case c.Overlap > OverlapSkip:
		return c, &ConfigError{"Overlap", fmt.Sprintf("%d is neither OverlapQueue nor OverlapSkip", c.Overlap)}
	case c.Attempts < 0:
		return c, &ConfigError{"Attempts", fmt.Sprintf("%d is negative", c.Attempts)}
	case c.Backoff < 0:
		return c, &ConfigError{"Backoff", fmt.Sprintf("%v is negative", c.Backoff)}
	case c.MaxBackoff != 0 && c.MaxBackoff < c.Backoff:
		return c, &ConfigError{"MaxBackoff", fmt.Sprintf("%v is less than the first backoff, %v", c.MaxBackoff, c.Backoff)}
	}
	c.MaxBackoff = cmp.Or(c.MaxBackoff, max(DefaultMaxBackoff, c.Backoff))
	c.Backoff = cmp.Or(c.Backoff, min(DefaultBackoff, c.MaxBackoff))
	return c, nil
}
