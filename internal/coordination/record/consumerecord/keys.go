// Package consumerecord is the stored form of the consumer groups of package consume. It declares their records, names their
// keys, and parses what any release has stored. Package status and the command read groups through it too, so they agree
// with the members.
//
// A consumer group is a strict balance group, and most of its records are values of that group:
//
//	start        a [Start]: the settings that never change
//	cursor-N     a [Cursor]: the progress of partition N
//	requests     the outstanding [Request] values
//	done-ID-SEQ  a [StragglerResult]
//	output       an [OutputClaim]
//	output-HASH  the [OutputClaim] of a former output
//	states       the [OutputClaim] of the output that has the states of the keys
//	audit        an [Audit]
//	dismissed    a [Dismissal]
//	reset        a [Reset]
//
// Each member also stores a [Report] under its own PID, and a group with an output stores an [OutputCursor] for each
// partition in its output stream.
package consumerecord

import (
	"strconv"
	"strings"

	"github.com/natsfabric/natsfabric/internal/names"
	"github.com/natsfabric/natsfabric/internal/protocol/bucketkey"
)

const (
	startName    = "start"
	cursorPrefix = "cursor-"
	// These are the names of the [Audit] and the [Reset] among the values of the balance group.
	AuditName = "audit"
	ResetName = "reset"
)

// CursorName returns the name of a partition's [Cursor] among the values of the balance group.
func CursorName(part int) string { return cursorPrefix + strconv.Itoa(part) }

// These return the keys of a group's records in the bucket. They accept the wildcard "*" in place of a group or a PID.
func StartKey(group string) string            { return bucketkey.GroupValue(group, startName) }
func CursorKey(group string, part int) string { return bucketkey.GroupValue(group, CursorName(part)) }
func RequestsKey(group string) string         { return bucketkey.GroupValue(group, "requests") }
func OutputClaimKey(group string) string      { return bucketkey.GroupValue(group, "output") }
func StateClaimKey(group string) string       { return bucketkey.GroupValue(group, "states") }
func AuditKey(group string) string            { return bucketkey.GroupValue(group, AuditName) }
func DismissalKey(group string) string        { return bucketkey.GroupValue(group, "dismissed") }
func ResetKey(group string) string            { return bucketkey.GroupValue(group, ResetName) }
func ReportKey(pid, group string) string      { return bucketkey.ConsumerReport(pid, group) }

// FormerOutputPrefix begins the keys of the claims that another output has replaced. Their cursors
// stay in the stream in case the group returns to them, so a deletion must be able to find them.
func FormerOutputPrefix(group string) string { return OutputClaimKey(group) + "-" }

// AllValues returns a pattern for the keys of all records of a group, except its reports.
func AllValues(group string) string { return bucketkey.GroupValue(group, "*") }

// StragglerResultKey returns the key of the result of a straggler that handles the message seq.
func StragglerResultKey(group string, st *Straggler, seq uint64) string {
	return bucketkey.GroupValue(group, "done-"+st.ID+"-"+strconv.FormatUint(seq, 10))
}

// ProbeKey returns the key of a short-lived value, with which a member checks that a listing of the keys is current.
func ProbeKey(group, id string) string { return bucketkey.GroupValue(group, "probe-"+id) }

// PartitionOfKey returns the partition whose cursor key is. ok is false for any other key.
func PartitionOfKey(group, key string) (part int, ok bool) {
	number, ok := strings.CutPrefix(key, bucketkey.GroupValue(group, cursorPrefix))
	part, err := strconv.Atoi(number)
	return part, ok && err == nil && part >= 0
}

// GroupOfKey returns the group whose start record or cursor key would be. Any balance group may have a value with such a
// name, so only [ParseGroup] can tell whether it is a consumer group.
func GroupOfKey(key string) (group string, ok bool) {
	group, _, _ = bucketkey.SplitGroupValue(key)
	_, isCursor := PartitionOfKey(group, key)
	return group, (isCursor || key == StartKey(group)) && names.Check("group", group) == nil
}
