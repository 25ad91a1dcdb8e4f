package fabric

import (
	"time"

	"github.com/natsfabric/natsfabric/internal/roster"
)

// A Member is one process in a fabric's view.
type Member struct {
	PID PID
	// Incarnation tells one life of a PID from the next. It grows with every start of a process under the PID.
	// It may also grow when a node rejoins after it has lost its lease.
	Incarnation uint64
	Host        string
	// Since is when the process joined, by its own clock. A node that rejoins keeps it.
	Since time.Time
	Meta  map[string]string // shared with other readers: do not modify it
	// Level is the highest level that the process speaks, see [LevelError].
	Level int
}

// A View is one numbered snapshot of the members, sorted by PID. Two nodes that
// have the same Epoch have the same Members. It must not be modified.
type View struct {
	Epoch   uint64
	Members []Member
}

// A ChangeKind says what a [Change] is about.
type ChangeKind uint8

const (
	// Joined: the member is new, or a new incarnation of its PID.
	Joined ChangeKind = iota + 1
	// Synced: every member that was present when the iteration began has been reported. It comes once, and its
	// Member is empty.
	Synced
	// Left: the member left by itself.
	Left
	// Failed: the member ended without leaving. The Reason of the [Change] says how that was found out. If the
	// Reason is not [LeaseOver], the member may still be alive. The member then comes back, with [Joined] and the
	// same incarnation: at its next renewal if the server finds a receiver for it, otherwise at the second.
	Failed
	// Updated: the member's Meta changed.
	Updated
	// Suspected: there are signs that the member has ended. It stays a member until more is known: [Alive],
	// [Left] or [Failed] follows.
	Suspected
	// Alive: the server found a receiver for a suspected member, or the member has renewed its lease.
	Alive
	// Stale: this member itself has not been able to renew its lease for a while, and may not know of newer
	// changes. Only balance groups report it.
	Stale
)

var changeNames = [...]string{
	Joined: "join", Synced: "synced", Left: "leave", Failed: "fail", Updated: "update", Suspected: "suspect", Alive: "alive", Stale: "stale",
}

// String returns "join", "synced", "leave", "fail", "update", "suspect", "alive" or
// "stale".
func (k ChangeKind) String() string { return changeNames[k] }

// A Reason says what showed that a member has [Failed].
type Reason uint8

const (
	// LeaseOver: the member's lease ran out, or a later incarnation took its PID.
	LeaseOver Reason = iota + 1
	// ConnClosed: the member's side closed its connection, and the member did not connect again.
	ConnClosed
	// ConnDropped: the server closed the member's connection, and the member did not connect again.
	ConnDropped
	// Unreachable: messages to the member found no receiver.
	Unreachable
)

var reasonNames = [...]string{LeaseOver: "lease", ConnClosed: "closed", ConnDropped: "dropped", Unreachable: "unreachable"}

// String returns "lease", "closed", "dropped" or "unreachable", and "" for no reason.
func (r Reason) String() string { return reasonNames[r] }

// reasonOf is the reason of a sign.
func reasonOf(s roster.Sign) Reason {
	switch s {
	case roster.Closed:
		return ConnClosed
	case roster.Dropped:
		return ConnDropped
	case roster.Unheard:
		return Unreachable
	}
	return LeaseOver
}

// A Change is one step from one view to the next.
type Change struct {
	Kind   ChangeKind
	Member Member
	Epoch  uint64
	Reason Reason // of Failed
}

// An EventKind says what an [Event] is about.
type EventKind uint8

const (
	// Disconnected: the connection to NATS is down, and the node tries to connect again. If a server refuses the
	// node, this is reported again, with the reason as Err. The node then goes on trying, at longer intervals.
	Disconnected EventKind = iota + 1
	// Reconnected: the connection to NATS is back.
	Reconnected
	// Lost: the lease ended. Terms and shares have ended before this is reported;
	// the node tries to get a lease again.
	Lost
	// Rejoined: the node holds its PID again, under the Incarnation of the event.
	Rejoined
	// Misconfigured: somebody has changed the bucket's settings; Err is a [*BucketConfigError]. Nothing ends,
	// but what the setting protects from can happen now. The node looks at the settings every 30 s. With more
	// than 150 members it does so less often: 0.2 s for each member. It reports each change once.
	Misconfigured
	// Mended: the bucket's settings are right again.
	Mended
	// Foreign: a record of the bucket is not the fabric's; Err is a [*ForeignRecordError]. The node that
	// coordinates the members reports it, for the records of PIDs and sessions.
	Foreign
)

var eventNames = [...]string{
	Disconnected: "disconnected", Reconnected: "reconnected", Lost: "lost", Rejoined: "rejoined",
	Misconfigured: "misconfigured", Mended: "mended", Foreign: "foreign",
}

// String returns the kind's name in lower case.
func (k EventKind) String() string { return eventNames[k] }

// An Event is something that happened to this node itself.
type Event struct {
	Kind        EventKind
	Incarnation uint64 // of Rejoined
	Err         error  // the cause of Disconnected or Lost, if known; or what is wrong (Misconfigured, Foreign)
}
