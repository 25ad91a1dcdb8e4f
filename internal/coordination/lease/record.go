package lease

import (
	"encoding/json"
	"strconv"
	"strings"
	"time"

	"github.com/natsfabric/natsfabric/internal/kv"
	"github.com/natsfabric/natsfabric/internal/protocol/bucketkey"
)

// States of a record.
const (
	stateHeld     = "held"
	stateLeft     = "left"
	stateDead     = "dead"
	stateReleased = "released"
	stateHandover = "handover" // released, and the process To may take the claim first
)

// A PIDRecord says which process has a PID. If its state is held, its revision is the incarnation. If its
// state is left or dead, Inc is the incarnation that ended.
type PIDRecord struct {
	Key   string    `json:"key"`
	State string    `json:"state"`
	PID   string    `json:"pid"`
	Inc   uint64    `json:"inc,omitempty"`
	Host  string    `json:"host,omitempty"`
	Since time.Time `json:"since"`
	// LeaseMS repeats the lease of the holder's session. The session's record has a TTL, so a server
	// whose clock is ahead can remove it while the lease is valid, but a held claim has none.
	// Claims in old stores lack the field.
	//
	// A placeholder for the absent session would give a challenger a revision as its guard, but a
	// challenger has no permission to write another's session.
	LeaseMS int64 `json:"lease_ms,omitempty"`
	// Process identifies the holder's process for other processes on its machine: see awaitExit.
	Process string `json:"process,omitempty"`
	// Prev is the state of the record before this one. A reader may have missed that record.
	Prev string `json:"prev,omitempty"`
	// Until is when the lease of a dead incarnation expired, on the server's clock, if that is known. Quiet
	// is set if nobody wrote to the bucket from then until the writer of this record started. Both are only
	// for the history.
	Until time.Time `json:"until,omitzero"`
	Quiet bool      `json:"quiet,omitempty"`
	// Joined and Renewed are when a dead incarnation joined, on its own clock, and when it last renewed its lease, on the
	// server's. Package status uses them to find the member that replaced it.
	Joined  time.Time `json:"joined,omitzero"`
	Renewed time.Time `json:"renewed,omitzero"`
	// Work repeats that of an ended incarnation's session, which expires sooner than this record.
	Work string `json:"work,omitempty"`
	// Removed is set if the process that has left only removed a failed member: see [RemovalMeta].
	Removed bool `json:"removed,omitempty"`
	// Failure is set if the process has left because its program had failed.
	Failure *Failure `json:"failure,omitempty"`
	Proc    string   `json:"proc"`
	Nonce   string   `json:"nonce"`
}

// OSPID returns the operating system's ID of the holder's process, which is the fourth field of Process, or
// 0.
func (r PIDRecord) OSPID() (n int) {
	if fields := strings.Fields(r.Process); len(fields) == 5 {
		n, _ = strconv.Atoi(fields[3])
	}
	return n
}

// Lease returns the lease that the record states, or 0 if it states none.
func (r PIDRecord) Lease() time.Duration {
	return time.Duration(min(max(r.LeaseMS, 0), kv.MaxLease.Milliseconds())) * time.Millisecond
}

// Held reports whether a process has the PID.
func (r PIDRecord) Held() bool { return r.State == stateHeld }

// Left reports whether the last incarnation that ended left in an orderly way, as opposed to crashing.
func (r PIDRecord) Left() bool {
	return r.State == stateLeft || r.State == stateHeld && r.Prev == stateLeft
}

// A SessionRecord shows that an incarnation is alive, and carries the metadata of its process.
type SessionRecord struct {
	Key     string            `json:"key"`
	PID     string            `json:"pid"`
	Inc     uint64            `json:"inc"`
	Host    string            `json:"host,omitempty"`
	Since   time.Time         `json:"since"`
	LeaseMS int64             `json:"lease_ms"`
	Meta    map[string]string `json:"meta,omitempty"`
	NoInbox bool              `json:"no_inbox,omitempty"` // the process takes no messages
	OwnOnly bool              `json:"own_only,omitempty"` // the process takes no claims: see Config
	Guest   bool              `json:"guest,omitempty"`    // the process appears in no view
	N       uint64            `json:"n"`
	TripMS  int64             `json:"trip_ms,omitempty"` // the duration of the last renewal, if it was at least slowRoundTrip
	// Level is the highest protocol level that the process supports. Version is its release, if known.
	Level   int    `json:"level,omitempty"`
	Version string `json:"version,omitempty"`
	// Work is equal for processes that do the same work: see workDigest. It is empty in the first
	// record, which the process writes before it starts any work, and for a guest.
	Work string `json:"work,omitempty"`
	// More has the fields that the members' coordinator copies into the view without reading them, so that it
	// need not know them: see [Report].
	More json.RawMessage `json:"more,omitempty"`
}

// Lease returns the lease that the record states.
func (r SessionRecord) Lease() time.Duration { return time.Duration(r.LeaseMS) * time.Millisecond }

// OverdueAfter returns the age of the record from which the next renewal is late.
func (r SessionRecord) OverdueAfter() time.Duration { return overdueAfter(r.Lease()) }

// MaxMeta limits a process's metadata: the bytes of all keys and values together.
const MaxMeta = 512

// Limits for records that are read. maxMetaRead is larger than MaxMeta, because bytes that are not text
// become longer in JSON. Without these limits, one member could fill the view that all members need.
const (
	maxMetaRead = 3 * MaxMeta
	maxHost     = 255
	maxMore     = 256
	maxWork     = 64
)

// withinLimits reports whether r is within these limits, as every record that the fabric writes is.
func (r SessionRecord) withinLimits() bool {
	size := 0
	for k, v := range r.Meta {
		size += len(k) + len(v)
	}
	return size <= maxMetaRead && len(r.Host) <= maxHost && len(r.More) <= maxMore && len(r.Work) <= maxWork
}

// A ClaimRecord says which incarnation of which PID holds a claim, or held it last.
type ClaimRecord struct {
	Key   string    `json:"key"`
	State string    `json:"state"`
	PID   string    `json:"pid"`
	Inc   uint64    `json:"inc"`
	Term  uint64    `json:"term"`
	Since time.Time `json:"since"`
	// Token is the revision at which the claim was taken. It is 0 in the first record of a term, because that
	// record's own revision is the token.
	Token uint64 `json:"token,omitempty"`
	// To is the PID that the claim was handed to.
	To string `json:"to,omitempty"`
	// Priority is that of the holder. Other candidates compare it with their own.
	Priority int `json:"priority,omitempty"`
	// WaitingPriorities are the highest distinct priorities of the candidates: see priority.go.
	WaitingPriorities []int `json:"waiting_priorities,omitempty"`
	// Deposed and DeposedInc name the holder from which the claim was taken on evidence: see [Policy].Depose.
	Deposed    string `json:"deposed,omitempty"`
	DeposedInc uint64 `json:"deposed_inc,omitempty"`
	// Job is set if the holder runs a job. The history is built from it.
	Job *JobReport `json:"job,omitempty"`
	// LastJob is the Job with which the previous term was released, in case the recorder missed that
	// record.
	LastJob *JobReport `json:"last_job,omitempty"`
	// Failure is set in the record that releases a term that has failed. The held record of the next term
	// repeats it, and any other release clears it.
	Failure *Failure `json:"failure,omitempty"`
	// Service says that the election should have a leader at all times: see [Policy].Service.
	Service bool `json:"service,omitempty"`
	// Stable is set once the term of a service has lasted for [StableAfter].
	Stable bool `json:"stable,omitempty"`
	// EarlierFailure is the last failure, if Failure does not have it and no term has succeeded
	// since. It is a field of its own, because the history takes each Failure for a new one.
	EarlierFailure *Failure `json:"earlier_failure,omitempty"`
	// Deleted marks the released claim that [Session.Forget] leaves behind. Lists hide it.
	Deleted bool   `json:"deleted,omitempty"`
	Nonce   string `json:"nonce"`
}

// A JobReport says who has taken a claim for a job. In the record that releases the claim, it also has the
// job's result.
type JobReport struct {
	By      string `json:"by"`
	Result  string `json:"result,omitempty"` // empty if the holder did nothing
	Failure string `json:"failure,omitempty"`
	TookMS  int64  `json:"took_ms,omitempty"`
	// RetryInMS is the backoff after which a failed run will be retried.
	RetryInMS int64 `json:"retry_in_ms,omitempty"`
	// Skipped is set, without a Result, if the holder skipped the times that had passed during the previous run.
	Skipped bool `json:"skipped,omitempty"`
	// LeftOut describes the period of a canceled run, for people, if the job covers every period.
	LeftOut string `json:"left_out,omitempty"`
}

// Held reports whether the record names a holder.
func (r ClaimRecord) Held() bool { return r.State == stateHeld }

// A ForeignError says that the fabric did not write the record of a key. Such a record neither gives nor
// takes a claim, and the fabric does not overwrite it.
type ForeignError = kv.ForeignError

// ParsePID parses the claim of a PID.
func ParsePID(e kv.Entry) (r PIDRecord, err error) {
	if err := parse(e, &r); err != nil {
		return r, err
	}

	keyMatches := r.Key == e.Key && e.Key == bucketkey.PIDClaim(r.PID)
	knownState := r.State == stateHeld || r.State == stateLeft || r.State == stateDead
	if !keyMatches || !knownState {
		return r, &ForeignError{Key: e.Key}
	}
	return r, nil
}

// ParseSession parses a session.
func ParseSession(e kv.Entry) (r SessionRecord, err error) {
	if err := parse(e, &r); err != nil {
		return r, err
	}

	keyMatches := r.Key == e.Key && e.Key == bucketkey.Session(r.PID)
	validLease := r.LeaseMS > 0 && r.LeaseMS <= kv.MaxLease.Milliseconds()
	if !keyMatches || r.Inc == 0 || !validLease || !r.withinLimits() {
		return r, &ForeignError{Key: e.Key}
	}
	return r, nil
}

// ParseClaim parses a claim.
func ParseClaim(e kv.Entry) (r ClaimRecord, err error) {
	if err := parse(e, &r); err != nil {
		return r, err
	}

	knownState := r.State == stateHeld || r.State == stateReleased || r.State == stateHandover
	if r.Key != e.Key || !knownState {
		return r, &ForeignError{Key: e.Key}
	}
	return r, nil
}

// Verify returns a [*ForeignError] if the fabric did not write the record e. e may have any key.
func Verify(e kv.Entry) error {
	var err error
	switch {
	case bucketkey.IsPIDClaim(e.Key):
		_, err = ParsePID(e)
	case bucketkey.IsSession(e.Key):
		_, err = ParseSession(e)
	case bucketkey.IsClaim(e.Key):
		_, err = ParseClaim(e)
	case bucketkey.IsGroupValue(e.Key):
	default:
		var r struct {
			Key string `json:"key"`
		}
		if err = parse(e, &r); err == nil && r.Key != e.Key {
			err = &ForeignError{Key: e.Key}
		}
	}
	return err
}

func parse(e kv.Entry, r any) error {
	if err := json.Unmarshal(e.Value, r); err != nil {
		return &ForeignError{Key: e.Key}
	}
	return nil
}

// encode returns r as JSON. It cannot fail, because records have only strings, numbers and times.
func encode(r any) []byte {
	data, err := json.Marshal(r)
	if err != nil {
		panic(err)
	}
	return data
}
