// Package gauge defines the metrics of a process and of its fabric, and reads their values. The Prometheus
// and OpenTelemetry exporters both use it, so that they report the same metrics.
package gauge

import (
	"errors"
	"sync"
	"time"

	"github.com/natsfabric/natsfabric/fabric"
	"github.com/natsfabric/natsfabric/internal/coordination/inside"
	"github.com/natsfabric/natsfabric/internal/coordination/lease"
	"github.com/natsfabric/natsfabric/internal/coordination/roster"
	"github.com/natsfabric/natsfabric/internal/kv"
	"github.com/natsfabric/natsfabric/status"
)

// A Family describes one metric. The metric has one sample for each combination of the values of its labels.
type Family struct {
	Name    string // without prefix and unit: "lease_remaining"
	Unit    string // "seconds", or empty
	Help    string
	Labels  []string // the names of its labels, apart from fabric
	Counter bool     // the value only grows
}

// PrometheusName returns the name with the prefix and the suffixes that Prometheus recommends.
func (f *Family) PrometheusName() string {
	name := "natsfabric_" + f.Name
	if f.Unit != "" {
		name += "_" + f.Unit
	}
	if f.Counter {
		name += "_total"
	}
	return name
}

// The metrics of one process. In Prometheus, every name has the prefix natsfabric_ and the label fabric.
var (
	Connected      = &Family{Name: "connected", Help: "1 while the process is connected to NATS, else 0."}
	Lease          = &Family{Name: "lease", Unit: "seconds", Help: "The length of the process's lease."}
	Remaining      = &Family{Name: "lease_remaining", Unit: "seconds", Help: "Time until the lease expires. While renewals are on time, this is more than half of its length."}
	LeasesLost     = &Family{Name: "leases_lost", Help: "How often the process has lost its lease, and with it its terms, shares and locks.", Counter: true}
	RenewalFailing = &Family{Name: "renewal_failing", Help: "1 while the process cannot renew its lease, with the problem code of the reason. Absent otherwise.", Labels: []string{"code"}}
	Members        = &Family{Name: "members", Help: "Members of the fabric in this process's view."}
	MemberChanges  = &Family{Name: "member_changes", Help: "Members that joined, left or failed since this process started serving metrics.", Labels: []string{"kind"}, Counter: true}
	Leader         = &Family{Name: "leader", Help: "1 if this process leads the election, 0 if it is a candidate.", Labels: []string{"election"}}
	GroupIndices   = &Family{Name: "group_indices", Help: "Indices or partitions in the balance group.", Labels: []string{"group"}}
	HeldIndices    = &Family{Name: "held_indices", Help: "Indices or partitions that this process holds.", Labels: []string{"group"}}
	LockWaits      = &Family{Name: "lock_waits", Help: "Calls of Acquire and Do whose wait has ended, with the result acquired or given_up. Absent until the process requests a lock.", Labels: []string{"result"}, Counter: true}
	LockWaitTime   = &Family{Name: "lock_wait", Unit: "seconds", Help: "The total time that those calls have waited. Divide its rate by that of natsfabric_lock_waits_total for the mean.", Labels: []string{"result"}, Counter: true}
	StreamHandled  = &Family{Name: "stream_messages_handled", Help: "Messages that this process has handled successfully as a member of the consumer group.", Labels: []string{"group"}, Counter: true}
	Sent           = &Family{Name: "messages_sent", Help: "Messages that this process has sent.", Counter: true}
	Received       = &Family{Name: "messages_received", Help: "Messages that have arrived in the inbox.", Counter: true}
	MessagesLost   = &Family{Name: "messages_lost", Help: "Messages that were not handled. The reasons are the fields of the same name in fabric.Stats. The reason missed counts events, each for any number of messages to topics.", Labels: []string{"reason"}, Counter: true}
	Inbox          = &Family{Name: "inbox_messages", Help: "Messages waiting in the inbox."}
	InboxLimit     = &Family{Name: "inbox_limit_messages", Help: "The capacity of the inbox."}
)

// Process lists the metrics of one process, in the order in which Read returns them.
var Process = []*Family{
	Connected, Lease, Remaining, LeasesLost, RenewalFailing, Members, MemberChanges, Leader, GroupIndices, HeldIndices, LockWaits, LockWaitTime,
	StreamHandled, Sent, Received, MessagesLost, Inbox, InboxLimit,
}

// troubleCodes names the reasons why renewals fail. Package status uses the same codes if all members are affected.
var troubleCodes = map[kv.Trouble]status.Code{
	kv.Away:       status.CodeNATSUnreachable,
	kv.Unanswered: status.CodeNATSWritesHang,
	kv.NoRoom:     status.CodeNATSStorageFull,
	kv.Denied:     status.CodeNATSWriteDenied,
	kv.Unserved:   status.CodeNATSNoQuorum,
}

// A Sample is one value of a metric.
type Sample struct {
	*Family
	Value       float64
	LabelValues []string // in the order of Labels
}

// A Source reads the metrics of a node. It is safe for concurrent use.
type Source struct {
	node *fabric.Node

	mu      sync.Mutex // guards changes
	changes memberChanges

	readSem       chan struct{} // a semaphore of capacity 1 that guards the fields below
	fabricSamples []Sample
	readAt        time.Time
}

// New returns a Source for node. It starts no goroutine.
func New(node *fabric.Node) *Source {
	view, _ := inside.Host(node).Members.View()
	return &Source{node: node, changes: memberChanges{last: view}, readSem: make(chan struct{}, 1)}
}

// Fabric returns the value of the label fabric for this process.
func (s *Source) Fabric() string { return Label(s.node.Cluster(), s.node.Env()) }

// Label returns the value of the label fabric: "shop/production".
func Label(cluster, env string) string { return cluster + "/" + env }

// Read returns the metrics of the process. It does no I/O. It omits the lease metrics of a passive node,
// and the inbox metrics of a node without an inbox.
func (s *Source) Read() (all []Sample) {
	add := func(f *Family, v float64, labels ...string) { all = append(all, Sample{f, v, labels}) }
	host, stats, inbox := inside.Host(s.node), s.node.Stats(), s.node.Inbox()
	add(Connected, boolValue(host.Messages.IsConnected() && host.Control.IsConnected()))
	if st, _ := host.Session.State(); !errors.Is(st.Err, lease.ErrPassive) {
		add(Lease, s.node.Lease().Seconds())
		add(Remaining, s.node.LeaseLeft().Seconds())
		add(LeasesLost, float64(host.Session.Losses()))
		if code, failing := troubleCodes[host.Session.Trouble()]; failing {
			add(RenewalFailing, 1, string(code))
		}
	}
	view, _ := host.Members.View()
	add(Members, float64(len(view.Members)))
	changed := s.countMemberChanges(view)
	add(MemberChanges, float64(changed.joined), "joined")
	add(MemberChanges, float64(changed.left), "left")
	add(MemberChanges, float64(changed.failed), "failed")
	for name, leads := range host.Session.Elections() {
		add(Leader, boolValue(leads), name)
	}
	for _, d := range host.Session.GroupStatuses() {
		add(GroupIndices, float64(d.Total), d.Group)
		add(HeldIndices, float64(d.Held), d.Group)
	}
	if waits := &host.Session.LockWaits; waits.Used.Load() {
		acquired, acquiredSeconds := waits.Acquired.Load()
		givenUp, givenUpSeconds := waits.GivenUp.Load()
		add(LockWaits, acquired, "acquired")
		add(LockWaits, givenUp, "given_up")
		add(LockWaitTime, acquiredSeconds, "acquired")
		add(LockWaitTime, givenUpSeconds, "given_up")
	}
	for group, n := range host.Session.HandledCounts() {
		add(StreamHandled, float64(n), group)
	}
	add(Sent, float64(stats.Sent))
	add(Received, float64(stats.Received))
	add(MessagesLost, float64(stats.Undeliverable), "undeliverable")
	add(MessagesLost, float64(stats.Rejected), "rejected")
	add(MessagesLost, float64(stats.Dropped), "dropped")
	add(MessagesLost, float64(stats.Missed), "missed")
	add(MessagesLost, float64(stats.Expired), "expired")
	add(MessagesLost, float64(stats.Invalid), "invalid")
	if !inbox.Off {
		add(Inbox, float64(stats.Waiting))
		add(InboxLimit, float64(inbox.Messages))
	}
	return all
}

func boolValue(is bool) float64 {
	if is {
		return 1
	}
	return 0
}

// memberChanges counts the members that joined, left and failed.
type memberChanges struct {
	last                 *roster.View // the view that was counted last
	joined, left, failed uint64
}

// countMemberChanges adds the changes since the last call to the counters, and returns them. A view lists
// recent departures, so a member that joined and left between two calls is counted too.
func (s *Source) countMemberChanges(view *roster.View) memberChanges {
	s.mu.Lock()
	defer s.mu.Unlock()
	c := &s.changes
	if c.last == view {
		return *c
	}
	if c.last.Epoch > 0 {
		known := map[uint64]bool{}
		for _, d := range c.last.Gone {
			known[d.Inc] = true
		}
		departed := 0
		for _, d := range view.Gone {
			switch {
			case known[d.Inc]:
				continue
			case d.Failed:
				c.failed++
			default:
				c.left++
			}
			departed++
		}
		c.joined += uint64(max(0, len(view.Members)-len(c.last.Members)+departed))
	}
	c.last = view
	return *c
}
