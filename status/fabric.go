package status

import (
	"time"

	"github.com/natsfabric/natsfabric/fabric"
	"github.com/natsfabric/natsfabric/internal/kv"
)

// A Fabric is one fabric at one moment. Lists are never nil, so that they are [] in JSON. The JSON
// names of fields stay; later releases may add some.
type Fabric struct {
	Cluster string `json:"cluster"`
	Env     string `json:"env"`
	// Time is when the snapshot was made, on the server's clock. Some other times here come from the
	// process that they are about, such as Member.Since, and are on its clock.
	Time time.Time `json:"time"`
	// Epoch numbers the list of members. It is 0 in a fabric that nobody ever joined.
	Epoch uint64 `json:"epoch"`
	// Level is the level that the fabric speaks, see docs/upgrading.md. It is 0 if there is no bucket.
	Level int `json:"level,omitempty"`

	// Stalled: the server takes no writes, or was away at that time. So leases run out, although the processes live.
	Stalled bool `json:"stalled,omitempty"`

	Coordinator Coordinator `json:"coordinator"`
	Members     []Member    `json:"members"`   // in the order of the PIDs
	Gone        []Departure `json:"gone"`      // the newest first; a member that has come back is not listed
	Elections   []Election  `json:"elections"` // in the order of their names
	Jobs        []Job       `json:"jobs"`      // in the order of their names
	Limits      []Limit     `json:"limits"`    // in the order of their names
	Streams     []Stream    `json:"streams"`   // in the order of their groups
	Groups      []Group     `json:"groups"`    // in the order of their names
	Mail        []Mail      `json:"mail"`      // in the order of the PIDs; empty if nobody uses mode Durable
	// DeadLetters is how many durable messages were given up because no receiver could handle them.
	DeadLetters int `json:"dead_letters"`
	// Problems are what a person should look at. The worst cause is first, and what follows from a cause stands
	// right behind it.
	Problems []Problem `json:"problems"`
	// Unread names the parts that could not be read. Their fields are empty, which says nothing about them.
	Unread []Unread `json:"unread,omitempty"`

	lastDeadLetter time.Time // when the newest dead letter was stored
	deadLetterFill float64   // which part of the room for dead letters is taken
}

// Member returns the member with a PID, or nil.
func (f *Fabric) Member(pid fabric.PID) *Member {
	for i := range f.Members {
		if f.Members[i].PID == pid {
			return &f.Members[i]
		}
	}
	return nil
}

// A Coordinator is the member that writes the list of members.
type Coordinator struct {
	PID fabric.PID `json:"pid,omitempty"` // the member that wrote the last list
	// Current reports whether the coordinator renews its lease. If it does not, members may come and go
	// without a new list. Members is still right about who has gone, because each member's own lease is
	// checked then.
	Current bool `json:"current"`
	// Lease is the length of the coordinator's lease in milliseconds, if it is Current.
	Lease int64 `json:"lease_ms,omitempty"`

	leaseEnds time.Time // when that lease ends unless it is renewed
}

// NoWorker is a key of [Member].Meta. A member that has it holds indices, and nobody works for them.
const NoWorker = "no-worker"

// Up is the State of every [Member]: whoever is not up is in [Fabric].Gone.
const Up = "up"

// A Member is a process in the fabric.
type Member struct {
	PID         fabric.PID        `json:"pid"`
	Incarnation uint64            `json:"incarnation"`
	Host        string            `json:"host"`
	State       string            `json:"state"` // [Up]
	Since       time.Time         `json:"since"` // when it joined
	Meta        map[string]string `json:"meta"`  // what the member says of itself; do not trust it as markup
	// Zone is the zone that the member names in its balance groups, or else Meta["zone"].
	Zone string `json:"zone,omitempty"`
	// Level is the highest level that the member speaks.
	Level int `json:"level"`
	// Version is the natsfabric release that the member was built with, as "v0.2.0". Only members with
	// Vitals tell it, and only if they were built from a release.
	Version string `json:"version,omitempty"`
	// NoInbox: the member takes no messages. fabric-node lead is such a member.
	NoInbox bool `json:"no_inbox,omitempty"`

	Leads []string  `json:"leads"` // the names of the elections that it leads
	Holds []Holding `json:"holds"` // one for each group in which it has something
	// Mail is how many durable messages wait for the member.
	Mail int `json:"mail"`
	// Vitals are what only the member itself knows. They are nil if it was not asked ([Config].Ask), or did
	// not answer in time.
	Vitals *Vitals `json:"vitals,omitempty"`
	// Silent: the member was asked for its Vitals, and did not answer in time. It has just ended, hangs, or is
	// very busy.
	Silent bool `json:"silent,omitempty"`
}

// A Holding is what a member has of one balance group.
type Holding struct {
	Group   string `json:"group"`
	Indices string `json:"indices"` // the indices or partitions, as "0-3,7"
	Count   int    `json:"count"`
}

// Vitals are what a member says of itself when it is asked. Its counters began when it joined.
type Vitals struct {
	// Waiting is how many messages are in the inbox, and Limit how many fit. Bytes and LimitBytes are the
	// same in bytes.
	Waiting    int   `json:"waiting"`
	Limit      int   `json:"limit"`
	Bytes      int64 `json:"bytes"`
	LimitBytes int64 `json:"limit_bytes"`

	Sent          uint64 `json:"sent"`
	Received      uint64 `json:"received"`
	Rejected      uint64 `json:"rejected"`      // refused because the inbox was full
	Dropped       uint64 `json:"dropped"`       // dropped by the inbox's policy
	Expired       uint64 `json:"expired"`       // not handled before their senders gave up
	Undeliverable uint64 `json:"undeliverable"` // sent to somebody who did not receive them

	// Links is the number of processes with which the member exchanges reliable messages.
	Links int `json:"links"`
	// Lease is the length of the member's lease, and Left is how much of it was left at the answer, both in
	// milliseconds. A member that renews in time has at least 0.57 of its lease left.
	Lease int64 `json:"lease_ms"`
	Left  int64 `json:"left_ms"`
}

// Fill returns how full the inbox is, between 0 and 1: by messages or by bytes, whichever is more.
func (v *Vitals) Fill() float64 {
	part := func(n, limit float64) float64 {
		if limit <= 0 {
			return 0
		}
		return min(max(n/limit, 0), 1)
	}
	return max(part(float64(v.Waiting), float64(v.Limit)), part(float64(v.Bytes), float64(v.LimitBytes)))
}

// A Departure is a member that went and has not come back.
type Departure struct {
	PID         fabric.PID `json:"pid"`
	Incarnation uint64     `json:"incarnation"`
	Host        string     `json:"host,omitempty"`
	Failed      bool       `json:"failed"` // false if it left by itself
	// Reason says, for people, what showed that the member had failed. It is empty if the member left.
	Reason string `json:"reason,omitempty"`
	// Time is when the member left or its lease ran out, on the server's clock. A member that failed may have
	// ended up to a lease earlier.
	Time time.Time `json:"time,omitzero"`
	Mail int       `json:"mail,omitempty"` // durable messages that wait for it
	// Connected: a process is still connected under the PID of the member that failed. It hangs, cannot write, or
	// is about to join again.
	Connected bool `json:"connected,omitempty"`

	listed  bool       // nobody has removed it from the list of members
	noInbox bool       // the process is known not to answer
	trouble kv.Trouble // why it cannot renew its lease, as it says itself
}

// An Election is an election that has had a leader. PID, Token and Since are empty while nobody leads.
type Election struct {
	Name      string     `json:"name"`
	Term      uint64     `json:"term"` // the number of the last term
	PID       fabric.PID `json:"pid,omitempty"`
	Token     uint64     `json:"token,omitempty"`
	Since     time.Time  `json:"since,omitzero"` // when the term began
	Priority  int        `json:"priority,omitempty"`
	Successor fabric.PID `json:"successor,omitempty"` // the process to which the last leader handed over, until it leads
	// Foreign: something other than the fabric wrote the record under the election's key.
	Foreign bool `json:"foreign,omitempty"`
	// Job: the leaders do a job with Once or Each, or with lead --once or cron. So nobody leads between its runs.
	Job bool `json:"job,omitempty"`
	// Seat: the election is one of the seats of a [Limit].
	Seat bool `json:"seat,omitempty"`
	// Lost is the last leader if it has gone without resigning, and nobody has led since.
	Lost fabric.PID `json:"lost,omitempty"`
	// Ended is since when nobody leads, on the server's clock, if that is known.
	Ended time.Time `json:"ended,omitzero"`
	// PreemptionLoop is set while a preferred candidate keeps taking over and failing.
	PreemptionLoop *PreemptionLoop `json:"preemption_loop,omitempty"`
}

// Idle reports whether nobody leads because a job is not due.
func (e *Election) Idle() bool { return e.Job && e.PID == "" && e.Lost == "" }

// A Group is a balance group, and how it divides its work.
type Group struct {
	Name  string `json:"name"`
	Epoch uint64 `json:"epoch"` // numbers the division
	// Partitions: the group divides a fixed number of partitions. Otherwise it has one index for each
	// worker.
	Partitions bool `json:"partitions,omitempty"`
	PerZone    bool `json:"per_zone,omitempty"` // each partition has an owner in every zone
	Strict     bool `json:"strict,omitempty"`   // no index ever has two holders
	Total      int  `json:"total"`              // the indices, or partitions, are 0 to Total-1
	Held       int  `json:"held"`               // how many of them have a holder; with PerZone, a holder in every zone
	// Members are the members of the group, in the order of the PIDs.
	Members []Holder `json:"members"`

	lost fabric.PID // a member that failed, if all members have gone
}

// A Holder is a member of a balance group.
type Holder struct {
	PID         fabric.PID `json:"pid"`
	Incarnation uint64     `json:"incarnation"`
	Zone        string     `json:"zone,omitempty"`
	// Standing tells whether the member takes part, and if not why: "active", "passive", "not ready",
	// "probation", "away", "evicted" or "mismatch".
	Standing string `json:"standing"`
	Indices  string `json:"indices"` // the indices or partitions, as "0-3,7"; empty if it has none
	Count    int    `json:"count"`
}

// A Mail counts the durable messages for one PID that has a mailbox or waiting messages.
type Mail struct {
	PID     fabric.PID `json:"pid"`
	Mailbox bool       `json:"mailbox"`
	Waiting int        `json:"waiting"`
}

// A Severity is how bad a [Problem] is.
type Severity string

const (
	// Warning: something will go wrong soon, or a part of the work is not done.
	Warning Severity = "warning"
	// Critical: the fabric fails at something that it is there for.
	Critical Severity = "critical"
)

// A Problem is something that a person should look at.
type Problem struct {
	Code     Code     `json:"code"`
	Severity Severity `json:"severity"`
	// Text is a sentence without a full stop: "mail-1 refuses messages: its inbox is full". The names in it
	// are legal names of the fabric, so they are safe to print.
	Text string `json:"text"`
	// Fix says what mends the problem, or is empty. It may end with a command.
	Fix string `json:"fix,omitempty"`
	// Next is the command that tells more, or empty.
	Next string `json:"next,omitempty"`
	// Follows: the problem is a consequence. Its cause is the nearest problem before it that is none.
	Follows bool `json:"follows,omitempty"`
	// PID, Election and Group name what the problem is about. Those that do not apply are empty.
	PID      fabric.PID `json:"pid,omitempty"`
	Election string     `json:"election,omitempty"`
	Group    string     `json:"group,omitempty"`
	// Also names the other members, elections or groups of which the same is true, if they are many.
	Also []string `json:"also,omitempty"`

	template    string     // equal for problems that say the same
	isDeparture bool       // the problem is the end of the member PID
	causedBy    fabric.PID // the member whose end is the cause, if there is one
}

// An Unread names a part of a [Fabric] that could not be read, as "mail", and says why.
type Unread struct {
	Part   string `json:"part"`
	Reason string `json:"reason"`
}
