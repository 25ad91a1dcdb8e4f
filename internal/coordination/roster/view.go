package roster

import (
	"bytes"
	"encoding/json"
	"encoding/json/jsontext"
	"fmt"
	"maps"
	"slices"
	"time"

	"github.com/natsfabric/natsfabric/internal/coordination/lease"
	"github.com/natsfabric/natsfabric/internal/coordination/record/memberrecord"
	"github.com/natsfabric/natsfabric/internal/kv"
	"github.com/natsfabric/natsfabric/internal/names"
)

// A Member is one member in a view.
type Member struct {
	PID   string            `json:"pid"`
	Inc   uint64            `json:"inc"`
	Host  string            `json:"host,omitempty"`
	Since time.Time         `json:"since,omitzero"`
	Meta  map[string]string `json:"meta,omitempty"`
	// NoInbox is true if the member receives no messages.
	NoInbox bool `json:"no_inbox,omitempty"`
	// OwnOnly is true if the member may write only its own records, and so cannot coordinate.
	OwnOnly bool `json:"own_only,omitempty"`
	// Level is the highest format level that the member supports. 0 means 1.
	Level int `json:"level,omitempty"`
	// More preserves fields that a later level has added.
	More json.RawMessage `json:"more,omitempty"`
	// Report has the fields of More that this build knows. They are parsed once, when the member is
	// read, because every node needs those of every member in every view.
	Report lease.Report `json:"-"`
	// Request and Assignment are set only in a balance group.
	Request
	Assignment
}

// A Request is what a member requests of its balance group.
type Request = memberrecord.Request

// An Assignment is what the coordinator of a balance group has decided about a member, as far as that does not
// follow from the list of members.
type Assignment struct {
	// Slots are the indices or partitions that the member has: "0-3,7".
	Slots string `json:"slots,omitempty"`
	// Revoking has the indices or partitions that the view with the epoch RevokedAt revoked. Nobody else gets them
	// until the member has acknowledged that, or has ended.
	Revoking  string `json:"going,omitempty"`
	RevokedAt uint64 `json:"mark,omitempty"`
	// Away is true if the incarnation has ended, and its indices are reserved for the next one.
	Away bool `json:"away,omitempty"`
	// Refused is true if the member expects another Kind than the group has.
	Refused bool `json:"refused,omitempty"`
	// Evicted is true if an operator has taken all work from the member.
	Evicted bool `json:"evicted,omitempty"`
	// Probation is true if the member gets no work yet, because its PID has failed too often. Strikes
	// counts those consecutive failures.
	Probation bool `json:"probation,omitempty"`
	Strikes   int  `json:"strikes,omitempty"`
}

// String returns the member as %+v prints it, for those who print a view.
func (m *Member) String() string { return fmt.Sprintf("%+v", *m) }

func (m *Member) equal(o *Member) bool {
	return m.PID == o.PID && m.Inc == o.Inc && m.NoInbox == o.NoInbox && m.OwnOnly == o.OwnOnly && m.Level == o.Level && m.Request == o.Request && m.Assignment == o.Assignment &&
		maps.Equal(m.Meta, o.Meta) && bytes.Equal(m.More, o.More)
}

// A Departure is a member that is no longer in the view, and why.
type Departure struct {
	PID    string `json:"pid"`
	Inc    uint64 `json:"inc"`
	Failed bool   `json:"failed,omitempty"`
	// By is the evidence on which the member was declared failed before its lease had expired.
	By Sign `json:"by,omitempty"`
	// Strikes counts the PID's consecutive failures, including this one.
	Strikes int `json:"strikes,omitempty"`
}

// maxDepartures is how many departures a view keeps, for followers that have missed the announcement.
const maxDepartures = 128

// maxMemberBytes is how many bytes the members may take in the record of a view. The rest is for the departures
// and the view's own fields.
const maxMemberBytes = kv.MaxRecord - 64<<10

// size returns how many bytes m takes in the record of a view.
func (m *Member) size() int {
	line, _ := json.Marshal(m) // cannot fail: m has only strings, numbers and times
	return len(line) + 1
}

// A View is one numbered snapshot of a roster. It is immutable once shared. So are its members, because
// consecutive views share the ones that did not change.
type View struct {
	Key   string `json:"key"`
	Epoch uint64 `json:"epoch"`
	Token uint64 `json:"token"`
	PID   string `json:"pid"` // the coordinator
	// Kind and Units are for a balance group: how it divides its work, and into how many parts.
	Kind    string      `json:"kind,omitempty"`
	Units   int         `json:"units,omitempty"`
	Members []*Member   `json:"members,omitzero"`
	Gone    []Departure `json:"gone,omitempty"`
	// Packed holds the members and departures in the stored form, and is nil otherwise: see view_record.go.
	Packed []byte `json:"packed,omitempty"`
	Nonce  string `json:"nonce"`
	// Unknown has the fields that a later release has added, which the next view must preserve.
	Unknown jsontext.Value `json:",embed"`
	// Suspects are the members that the last announcement of the coordinator named as suspected, with their
	// incarnations. They are not part of the snapshot.
	Suspects map[string]uint64 `json:"-"`

	// filtered is true if this follower has removed members that have gone, because no coordinator has.
	filtered bool
	// rewrite forces the next view to be written even if nothing has changed.
	rewrite bool
	// sorted is true if the members are in the order of their PIDs, and numericPIDs if all those are
	// numbers.
	sorted, numericPIDs bool
	// lastStep is the step that has led to this view, if this node has written the view.
	lastStep announcement
	// massDeparture has all departures of the last step that had too many for Gone, if this node
	// has applied that step. Gone cannot grow instead: the aliases of services are derived from it,
	// so it must be the same in all releases.
	massDeparture []Departure
}

// zeroMember is the member that Find returns if there is none.
var zeroMember Member

// Find returns the member with the PID. If there is none, it returns a member with Inc 0.
func (v *View) Find(pid string) (m *Member, ok bool) {
	i := 0
	if order := names.OrderOf(v.numericPIDs); v.sorted {
		i, ok = slices.BinarySearchFunc(v.Members, pid, func(m *Member, pid string) int { return order(m.PID, pid) })
	} else {
		i = slices.IndexFunc(v.Members, func(m *Member) bool { return m.PID == pid })
		ok = i >= 0
	}
	if !ok {
		return &zeroMember, false
	}
	return v.Members[i], true
}

// sort brings the members into the order of their PIDs. Members with the same PID keep their order.
func (v *View) sort() {
	v.sorted = true
	v.numericPIDs = !slices.ContainsFunc(v.Members, func(m *Member) bool { return !names.IsNumber(m.PID) })
	order := names.OrderOf(v.numericPIDs)
	slices.SortStableFunc(v.Members, func(a, b *Member) int { return order(a.PID, b.PID) })
}

// Ended returns how a member departed. If the view no longer lists the departure, the member counts as
// failed.
func (v *View) Ended(pid string, inc uint64) Departure {
	for _, d := range slices.Backward(v.Gone) {
		if d.PID == pid && d.Inc == inc {
			return d
		}
	}
	for _, d := range v.massDeparture {
		if d.PID == pid && d.Inc == inc && !d.Failed { // evidence of a crash may be outdated by now
			return d
		}
	}
	return Departure{PID: pid, Inc: inc, Failed: true}
}

// An announcement is the step from one view to the next. If Prev equals Epoch, it only identifies the
// current view. wire.go has its encoding.
type announcement struct {
	Epoch, Token uint64
	Prev, After  uint64 // the epoch and token of the view before
	PID          string // the coordinator
	Kind         string
	Units        int
	Set          []*Member
	Gone         []Departure
	Suspects     map[string]uint64
}

// beaconOf returns an announcement that only identifies a view.
func beaconOf(epoch, token uint64, pid string, suspects map[string]uint64) announcement {
	return announcement{Epoch: epoch, Prev: epoch, After: token, Token: token, PID: pid, Suspects: suspects}
}

// maxRepeatedBytes is the size of the largest step that beacons repeat, because each beacon goes to every
// member.
const maxRepeatedBytes = 8 << 10

// beacon returns what the coordinator pid announces while nothing changes. That is the last step again, for
// followers that have missed it, or only the view's identity if the step is too large.
func (v *View) beacon(pid string, suspects map[string]uint64) announcement {
	a := v.lastStep
	a.Suspects = suspects
	if a.Epoch == 0 || len(a.encode()) > maxRepeatedBytes {
		return beaconOf(v.Epoch, v.Token, pid, suspects)
	}
	return a
}

// same reports whether two steps from the same view lead to the same view. It may return false although
// they do, because it makes only quick comparisons.
func (a announcement) same(b announcement) bool {
	return a.Kind == b.Kind && a.Units == b.Units && slices.Equal(a.Gone, b.Gone) && slices.EqualFunc(a.Set, b.Set, (*Member).equal)
}

// onlyEvidentFailures reports whether the step only removes members that have failed by evidence. A group
// need not debounce such a step, because the fabric's view has already waited for the probes and for other
// failures at the same time.
func (a announcement) onlyEvidentFailures() bool {
	return len(a.Set) == 0 && len(a.Gone) > 0 && !slices.ContainsFunc(a.Gone, func(d Departure) bool { return d.By == 0 })
}

// planStep returns the step from v to the view for c, and whether it changes anything. soon is the result
// of c.Plan.
func (v *View) planStep(c *Membership) (a announcement, soon, changed bool) {
	n := View{Key: v.Key, Epoch: v.Epoch + 1, Kind: v.Kind, Units: v.Units, Members: c.Members}
	if c.Plan != nil {
		n.Members = cloneMembers(n.Members)
		soon = c.Plan(v, &n)
	}
	a = announcement{Epoch: n.Epoch, Prev: v.Epoch, After: v.Token, Kind: n.Kind, Units: n.Units}
	a.Suspects = c.Suspects
	a.Set, a.Gone = v.diff(n.Members, c.Ended)
	if c.Plan != nil { // copy again, or one changed member would keep the whole array of clones alive
		for i, m := range a.Set {
			one := *m
			a.Set[i] = &one
		}
	}
	return a, soon, v.rewrite || len(a.Set) > 0 || len(a.Gone) > 0 || n.Kind != v.Kind || n.Units != v.Units
}

// cloneMembers returns copies of the members, which a plan may change.
func cloneMembers(members []*Member) []*Member {
	all := make([]Member, len(members))
	list := make([]*Member, len(members))
	for i, m := range members {
		all[i] = *m
		list[i] = &all[i]
	}
	return list
}

// diff returns the step from v's members to members: those that are new or changed, and those that are
// gone.
func (v *View) diff(members []*Member, ended func(*Member) Departure) (set []*Member, gone []Departure) {
	old := make(map[string]*Member, len(v.Members))
	for _, m := range v.Members {
		old[m.PID] = m
	}
	for _, m := range members {
		before, ok := old[m.PID]
		if ok && before.Inc != m.Inc {
			gone = append(gone, ended(before))
		}
		if !ok || !before.equal(m) {
			set = append(set, m)
		}
		delete(old, m.PID)
	}
	for _, m := range old {
		gone = append(gone, ended(m))
	}
	s := View{Members: set} // followers sort a nearly sorted list faster
	s.sort()
	return set, gone
}

// apply returns the view to which the step leads.
func (v *View) apply(a announcement) *View {
	n := &View{Key: v.Key, Epoch: a.Epoch, Token: a.Token, PID: a.PID, Kind: a.Kind, Units: a.Units, Suspects: a.Suspects, Unknown: v.Unknown}
	gone := make(map[string]bool, len(a.Gone))
	for _, d := range a.Gone {
		gone[d.PID] = true
	}
	n.Members = append(make([]*Member, 0, len(v.Members)+len(a.Set)), v.Members...)
	n.Members = slices.DeleteFunc(n.Members, func(m *Member) bool { return gone[m.PID] })
	n.Members = append(n.Members, a.Set...) // also the next incarnation of one that is gone
	n.sort()
	n.Members = dedupKeepLast(n.Members)
	n.Gone = slices.Concat(v.Gone, a.Gone)
	n.Gone = n.Gone[max(0, len(n.Gone)-maxDepartures):]
	n.massDeparture = v.massDeparture
	if len(a.Gone) > maxDepartures {
		n.massDeparture = a.Gone
	}
	return n
}

// dedupKeepLast keeps the last of each run of members with the same PID.
func dedupKeepLast(members []*Member) []*Member {
	kept := members[:0]
	for i, m := range members {
		if i+1 == len(members) || members[i+1].PID != m.PID {
			kept = append(kept, m)
		}
	}
	clear(members[len(kept):])
	return kept
}

// ParseView reads a view. If there is no record, the view is empty and has epoch 0.
func ParseView(e kv.Entry) (*View, error) {
	v := &View{Key: e.Key}
	if e.Value == nil {
		return v, nil
	}
	if err := json.Unmarshal(e.Value, v); err != nil || v.Key != e.Key || v.Epoch == 0 {
		return nil, &lease.ForeignError{Key: e.Key}
	}

	plainJSON := v.Packed == nil
	if err := v.unpack(); err != nil || slices.Contains(v.Members, nil) { // JSON may contain a null
		return nil, &lease.ForeignError{Key: e.Key}
	}
	if plainJSON {
		for _, m := range v.Members {
			m.Report = lease.ParseReport(m.More)
		}
	}
	v.sort()
	return v, nil
}
