// Package gauge measures a process, and its fabric. Prometheus, OpenTelemetry and the probes all use its
// values.
package gauge

import (
	"errors"
	"sync"
	"time"

	"github.com/natsfabric/natsfabric/fabric"
	"github.com/natsfabric/natsfabric/internal/inside"
	"github.com/natsfabric/natsfabric/internal/lease"
	"github.com/natsfabric/natsfabric/internal/roster"
)

// A Family is one metric. It has one value for each value of its label.
type Family struct {
	Name    string // without prefix and unit: "lease_remaining"
	Unit    string // "seconds", or empty
	Help    string
	Label   string // the name of its label, or empty
	Counter bool   // the value only grows
}

// The families. All names begin with natsfabric_ in Prometheus, and all have the label fabric.
var (
	Connected     = &Family{Name: "connected", Help: "1 while the process is connected to NATS, else 0."}
	Lease         = &Family{Name: "lease", Unit: "seconds", Help: "How long the lease of the process is."}
	Remaining     = &Family{Name: "lease_remaining", Unit: "seconds", Help: "How much of the lease is left. A healthy one has more than half of it."}
	LeasesLost    = &Family{Name: "leases_lost", Help: "How often the process lost its lease, and with it all that it held.", Counter: true}
	Members       = &Family{Name: "members", Help: "Members of the fabric, as this process knows them."}
	MemberChanges = &Family{Name: "member_changes", Help: "Members that joined, left or failed since the process began to serve metrics.", Label: "kind", Counter: true}
	Leader        = &Family{Name: "leader", Help: "1 if this process leads the election, 0 if it stands for it.", Label: "election"}
	GroupIndices  = &Family{Name: "group_indices", Help: "Indices, or partitions, that the balance group divides.", Label: "group"}
	HeldIndices   = &Family{Name: "held_indices", Help: "Indices, or partitions, that this process holds.", Label: "group"}
	Sent          = &Family{Name: "messages_sent", Help: "Messages that the process sent.", Counter: true}
	Received      = &Family{Name: "messages_received", Help: "Messages that came into the inbox.", Counter: true}
	MessagesLost  = &Family{Name: "messages_lost", Help: "Messages that nobody handled: fields of the same names in fabric.Stats.", Label: "reason", Counter: true}
	Inbox         = &Family{Name: "inbox_messages", Help: "Messages that wait in the inbox."}
	InboxLimit    = &Family{Name: "inbox_limit_messages", Help: "Messages that may wait in the inbox."}
)

// Process are the families that every process has, in the order in which Read returns them.
var Process = []*Family{
	Connected, Lease, Remaining, LeasesLost, Members, MemberChanges, Leader, GroupIndices, HeldIndices, Sent, Received, MessagesLost,
	Inbox, InboxLimit,
}

// A Sample is a value of a family.
type Sample struct {
	*Family
	LabelValue string // the value of the label
	Value      float64
}

// A Source measures a process. It is safe for concurrent use.
type Source struct {
	node *fabric.Node

	mu      sync.Mutex // guards changes
	changes memberChanges

	readSem       chan struct{} // capacity 1: full while ReadFabric uses the fields below
	fabricSamples []Sample
	readAt        time.Time
}

// New returns the source of node's values. It starts nothing.
func New(node *fabric.Node) *Source {
	view, _ := inside.Host(node).Members.View()
	return &Source{node: node, changes: memberChanges{last: view}, readSem: make(chan struct{}, 1)}
}

// Fabric returns the value of the label fabric for this process.
func (s *Source) Fabric() string { return Label(s.node.Cluster(), s.node.Env()) }

// Label returns the value of the label fabric: "shop/production".
func Label(cluster, env string) string { return cluster + "/" + env }

// Read measures the process. It does no I/O. If the process has no lease or no inbox, the values about
// that are left out.
func (s *Source) Read() (all []Sample) {
	add := func(f *Family, of string, v float64) { all = append(all, Sample{f, of, v}) }
	host, stats, inbox := inside.Host(s.node), s.node.Stats(), s.node.Inbox()
	add(Connected, "", boolValue(host.Messages.IsConnected() && host.Control.IsConnected()))
	if st, _ := host.Session.State(); !errors.Is(st.Err, lease.ErrPassive) {
		add(Lease, "", s.node.Lease().Seconds())
		add(Remaining, "", s.node.LeaseLeft().Seconds())
		add(LeasesLost, "", float64(host.Session.Losses()))
	}
	view, _ := host.Members.View()
	add(Members, "", float64(len(view.Members)))
	changed := s.countMemberChanges(view)
	add(MemberChanges, "joined", float64(changed.joined))
	add(MemberChanges, "left", float64(changed.left))
	add(MemberChanges, "failed", float64(changed.failed))
	for name, leads := range host.Session.Leads() {
		add(Leader, name, boolValue(leads))
	}
	for _, d := range host.Session.Duties() {
		add(GroupIndices, d.Group, float64(d.Total))
		add(HeldIndices, d.Group, float64(d.Held))
	}
	add(Sent, "", float64(stats.Sent))
	add(Received, "", float64(stats.Received))
	add(MessagesLost, "undeliverable", float64(stats.Undeliverable))
	add(MessagesLost, "rejected", float64(stats.Rejected))
	add(MessagesLost, "dropped", float64(stats.Dropped))
	add(MessagesLost, "expired", float64(stats.Expired))
	add(MessagesLost, "invalid", float64(stats.Invalid))
	if !inbox.Off {
		add(Inbox, "", float64(stats.Waiting))
		add(InboxLimit, "", float64(inbox.Messages))
	}
	return all
}

func boolValue(is bool) float64 {
	if is {
		return 1
	}
	return 0
}

// memberChanges counts the members that came and went.
type memberChanges struct {
	last                 *roster.View // the view that was counted last
	joined, left, failed uint64
}

// countMemberChanges adds what has changed since the last call. A view remembers the last departures, so that a
// member is counted also if it came and went between two calls.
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
