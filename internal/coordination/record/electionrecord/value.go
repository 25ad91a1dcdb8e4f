// Package electionrecord declares and parses what elections and jobs store besides their claim: the values that package
// election keeps under an election's name, the followers of a schedule, and the names and metadata of slots. The claim is
// in package lease, because it is the same for elections and rosters.
package electionrecord

import (
	"encoding/json"
	"strings"
	"time"
)

// The names of the values that package election stores among those of its users. bucketkey.ElectionValue returns their keys.
const (
	JobValue        = "fabric_runs"        // the runs and the schedule of a job; see [ParseJob]
	ProgressValue   = "fabric_steps"       // a [Progress]
	PreemptionValue = "fabric_preempt"     // a [Preemption]
	PauseValue      = "fabric_pause"       // a [Pause]
	RunRequestValue = "fabric_run_request" // see [StoreRunRequest]
)

// LateTolerance is how late a job may start, be resumed or be retried before that is a problem. A
// crashed host is replaced sooner.
const LateTolerance = 5 * time.Minute

// LostJobText is the failure of a missed run whose time has passed while the job's record was lost.
// It is stored, and package status recognizes it, so it must not change.
const LostJobText = "missed: NATS lost the job's record, so it is unknown whether the job ran"

// everyPeriodSuffix ends the ID of a schedule whose job covers every period. Hosts of Each and of
// EachPeriod therefore have different schedules, and one kind stands by.
// The suffix is stored, so it must not change.
const everyPeriodSuffix = ", every period"

// ScheduleID returns the text by which the hosts of a job compare their schedules.
func ScheduleID(schedule string, everyPeriod bool) string {
	if everyPeriod {
		return schedule + everyPeriodSuffix
	}
	if strings.HasSuffix(schedule, everyPeriodSuffix) { // a program's own text must not look like the suffix
		return schedule + "."
	}
	return schedule
}

// CutEveryPeriod returns the schedule of an ID, and whether its job covers every period.
func CutEveryPeriod(id string) (schedule string, everyPeriod bool) {
	return strings.CutSuffix(id, everyPeriodSuffix)
}

// ParseJob parses the value [JobValue]. A nil value is a job that has never run.
//
// J is election.Job, or a struct that embeds it. That public type is the record's only declaration, because its JSON is
// the stored form. It cannot be declared here, since it refers to package fabric, which imports this one.
func ParseJob[J any](value []byte) (job J, err error) {
	if value != nil {
		err = json.Unmarshal(value, &job)
	}
	return job, err
}
