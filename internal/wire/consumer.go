package wire

import (
	"crypto/sha256"
	"encoding/binary"
	"strconv"
	"time"

	"github.com/natsfabric/natsfabric/internal/token"
)

// Consumers names the JetStream consumers with which one PID reads streams in package consume. The names are fixed, so
// that permissions can allow these consumers and no others.
type Consumers struct{ prefix string }

// Permissions allow this many names for each stream. A member of a group needs one reader most of the time, and five
// at most.
const (
	allowedReaders  = 10
	allowedCounters = 2
)

// ConsumersOf returns the names for a PID. They have a hash of the fabric's name and the PID, because they must be short:
// the server repeats the name with each message.
func ConsumersOf(cluster, env, pid string) Consumers {
	sum := sha256.Sum256([]byte(token.WriteSpace(cluster, env) + " " + pid))
	return Consumers{"fab-" + strconv.FormatUint(binary.BigEndian.Uint64(sum[:]), 36) + "-"}
}

// Reader returns name n, from 0, of the consumers of a member.
func (c Consumers) Reader(n int) string { return c.prefix + "r" + strconv.Itoa(n) }

// Counter returns name n, from 0, of the consumers that count how far a group is behind. A process that counts need not
// hold its PID.
func (c Consumers) Counter(n int) string { return c.prefix + "c" + strconv.Itoa(n) }

// Needs returns the subjects that the PID publishes to in order to use a stream. api is the prefix of JetStream's API.
// count suffices to see how far a group is behind. A member of a group also needs read.
func (c Consumers) Needs(api, stream string) (count, read []string) {
	verbs := func(name string) []string {
		name = stream + "." + name
		return []string{api + "CONSUMER.CREATE." + name, api + "CONSUMER.MSG.NEXT." + name, api + "CONSUMER.DELETE." + name}
	}
	count, read = []string{api + "STREAM.INFO." + stream}, []string{api + "STREAM.MSG.GET." + stream}
	for n := range allowedCounters {
		count = append(count, verbs(c.Counter(n))...)
	}
	for n := range allowedReaders {
		read = append(read, verbs(c.Reader(n))...)
	}
	return count, read
}

// KeyReport returns the bucket's key of the [Report] of a member of a group. It accepts wildcards.
func KeyReport(pid, group string) string { return "n." + token.WritePID(pid) + ".consume." + group }

// A Report is what a member of a group of package consume says about its partitions. Package status shows it. No
// decision depends on it.
type Report struct {
	Key     string    `json:"key"` // of the record
	PID     string    `json:"pid"`
	Inc     uint64    `json:"inc"`
	Group   string    `json:"group"`
	Stream  string    `json:"stream"`
	Behind  uint64    `json:"behind,omitempty"`     // about how many messages are not handled
	Oldest  time.Time `json:"oldest,omitzero"`      // when the stream stored the oldest of them
	Keys    int       `json:"stuck_keys,omitempty"` // how many keys are stuck
	Stuck   []Stuck   `json:"stuck,omitempty"`      // the first of them
	Blocked int       `json:"blocked,omitempty"`    // how many partitions wait as a whole for stuck keys
	InOrder bool      `json:"in_order,omitempty"`   // they do so because of the fabric's level

	Skips      uint64 `json:"skips,omitempty"`
	Skip       *Stuck `json:"skip,omitempty"` // the last skipped message; Since is when it was skipped
	DeadLetter string `json:"dead_letter,omitempty"`

	// Releases up to 0.3.0 do not write the fields below.
	Partitions int `json:"partitions,omitempty"` // how many partitions the report covers
	// SkipRequested is set if an operator requested Skip. AutoSkip is then the last skip that nobody requested.
	SkipRequested bool     `json:"skip_requested,omitempty"`
	AutoSkip      *Stuck   `json:"auto_skip,omitempty"`
	Failing       *Failing `json:"failing,omitempty"`
	// Lost and PossiblyLost are the member's counters in consume.Stats. LostAt is when either last rose.
	Lost         uint64    `json:"lost,omitempty"`
	PossiblyLost uint64    `json:"possibly_lost,omitempty"`
	LostAt       time.Time `json:"lost_at,omitzero"`

	// Warning says why a new group with this group's settings would be refused. Releases up to 0.4.0 do not write it.
	Warning string `json:"warning,omitempty"`
}

// LastAutoSkip returns the last skip that no operator requested, or nil.
func (r *Report) LastAutoSkip() *Stuck {
	if r.SkipRequested {
		return r.AutoSkip
	}
	return r.Skip
}

// The names of the values of a consumer group that package status reads.
const (
	ValueAudit     = "audit"     // an [Audit]
	ValueDismissal = "dismissed" // a [Dismissal]
)

// An Audit says up to which sequence the partition numbers of the stream with this creation time have been checked. The
// count is stored together with that position, so that it includes each message once, whichever member finds it.
type Audit struct {
	Created     time.Time `json:"created"`
	Seq         uint64    `json:"seq"`
	Invalid     uint64    `json:"invalid,omitempty"`      // messages without a valid partition number since the group began
	LastInvalid uint64    `json:"last_invalid,omitempty"` // the sequence of the latest one
	Wrong       uint64    `json:"wrong,omitempty"`        // those of them whose number is in range, so that they are handled
}

// A Dismissal records which warnings of a consumer group an operator has dismissed. It repeats values of other records
// instead of storing its own time, so that no clocks are compared.
type Dismissal struct {
	Invalid  uint64               `json:"invalid,omitempty"`  // Audit.Invalid
	LostAt   map[string]time.Time `json:"lost_at,omitempty"`  // Report.LostAt, by PID
	Wrong    uint64               `json:"wrong,omitempty"`    // Audit.Wrong
	Unlisted map[int]uint64       `json:"unlisted,omitempty"` // by partition, up to which sequence its list of skipped messages is incomplete
}

// IncludesLoss reports whether the loss that a member reported at the given time is dismissed.
func (d Dismissal) IncludesLoss(pid string, at time.Time) bool { return d.LostAt[pid].Equal(at) }

// Includes reports whether d dismisses everything that other does.
func (d Dismissal) Includes(other Dismissal) bool {
	for pid, at := range other.LostAt {
		if !d.IncludesLoss(pid, at) {
			return false
		}
	}
	for part, seq := range other.Unlisted {
		if d.Unlisted[part] < seq {
			return false
		}
	}
	return d.Invalid >= other.Invalid
}

// A Failing describes an operation of a member that keeps failing.
type Failing struct {
	Operation string    `json:"op"`
	Error     string    `json:"error"` // the latest one
	Since     time.Time `json:"since"` // the first attempt that failed
}

// The values of Failing.Operation.
const (
	FailingRead     = "read"     // reading the stream
	FailingOutput   = "output"   // storing outputs
	FailingProgress = "progress" // reading or storing cursors
)

// A Stuck is a key whose first message fails, takes long, or was at a handler when a process crashed.
type Stuck struct {
	Key      string    `json:"key"`
	Sequence uint64    `json:"seq"`
	Attempts int       `json:"attempts"`
	Crashes  int       `json:"crashes,omitempty"`
	Since    time.Time `json:"since,omitzero"`
	Failure  string    `json:"failure,omitempty"`
	Waiting  uint64    `json:"waiting,omitempty"`
}
