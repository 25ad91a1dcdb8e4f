// Package memberrecord is the stored form of a membership in a balance group: one record for each group and PID, in
// which the member says what it wants and what it has released. Only that member writes it, until it has gone.
package memberrecord

import (
	"encoding/json"
	"strings"
	"time"

	"github.com/natsfabric/natsfabric/internal/kv"
	"github.com/natsfabric/natsfabric/internal/names"
	"github.com/natsfabric/natsfabric/internal/protocol/bucketkey"
)

// Key returns the bucket's key for the record of a PID in a group. The PID may be the wildcard "*".
func Key(group, pid string) string { return bucketkey.GroupMember(group, pid) }

// A Record is the stored request of a member to its group.
type Record struct {
	Key string `json:"key"`
	PID string `json:"pid"`
	Inc uint64 `json:"inc"`
	Request
	// Acked acknowledges revocations: the member has released everything that the views up to this epoch
	// took from it.
	Acked    uint64 `json:"acked,omitempty"`
	RejoinMS int64  `json:"rejoin_ms,omitempty"`
	Gone     bool   `json:"gone,omitempty"`
	// Since is when the member's node joined the fabric. It is the same in all incarnations of one node.
	Since time.Time `json:"since,omitzero"`
	// Failed says that a membership has ended because its work failed, which counts towards
	// probation. If Gone is set, that is this membership. Otherwise it is the PID's previous one,
	// whose last record may have been replaced before a coordinator read it.
	Failed bool `json:"failed,omitempty"`
	PartialRelease
}

// A PartialRelease frees some of a member's indices or partitions while its work on others is still
// finishing. The sets have the syntax of a view's slots. A coordinator that ignores these fields
// only waits longer, for Acked or Gone.
type PartialRelease struct {
	// Released is what the member has released of the revocations up to the epoch ReleasedAt.
	Released   string `json:"released,omitempty"`
	ReleasedAt uint64 `json:"released_at,omitempty"`
	// Finishing, if it is not empty, says that the member is leaving, and works only on these
	// partitions. It needs no epoch, because this membership never works on others again.
	Finishing string `json:"finishing,omitempty"`
}

// A Request is what a member asks of its group. The group's view repeats it, with the same JSON fields.
type Request struct {
	Workers int    `json:"workers,omitempty"` // how many indices the member wants
	Passive bool   `json:"passive,omitempty"` // the member never wants an index
	Idle    bool   `json:"idle,omitempty"`    // the member wants no index for now
	Weight  int    `json:"weight,omitempty"`  // the weight of a worker, for partitions; 0 means 1
	Zone    string `json:"zone,omitempty"`
	// Kind and Parts say how the member expects the group to divide its work.
	Kind  string `json:"kind,omitempty"`
	Parts int    `json:"parts,omitempty"`
	// Membership numbers the memberships of one incarnation.
	Membership uint64 `json:"stay,omitempty"`
}

// Parse decodes a record. ok is false if there is none, or if natsfabric did not write it.
func Parse(e kv.Entry) (r Record, ok bool) {
	err := json.Unmarshal(e.Value, &r)
	// Permissions restrict a member to its own key, so a record that names another PID is forged.
	return r, err == nil && r.Key == e.Key && strings.HasSuffix(r.Key, "."+names.WritePID(r.PID)) && r.Inc != 0 &&
		len(r.Zone) <= names.MaxLen && len(r.Kind) <= names.MaxLen
}
