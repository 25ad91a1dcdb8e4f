package bandwidth

import (
	"testing"
	"time"

	"github.com/natsfabric/natsfabric/internal/natstest"
)

const (
	// The lease that the manual advises for a cluster would need three times the bytes to show the
	// same faults.
	defaultLease = 5 * time.Second
	// Concurrent sends queue on a route, also with plain JetStream, and a renewal may have to cross
	// that queue more than once. The default lease would barely outlast that.
	longLease = 10 * time.Second
)

// maxSlowdown is how many times longer a workload may take than the link needs for its bytes. Work
// that pauses leaves the link idle, which neither its bytes nor the leases show.
const maxSlowdown = 2

// A leaseRule says what bulk work may do to the lease of a process.
type leaseRule string

const (
	keeps   leaseRule = "keeps its lease"
	mayLose leaseRule = "may lose its lease"
)

// A cell has the limits of one workload on one link. Whatever it says, all of the work must
// succeed, within the time that maxSlowdown allows.
type cell struct {
	// maxBytes is how many bytes may cross the busiest direction of the link for each useful one.
	maxBytes          float64
	member, bystander leaseRule
	// mayCauseElection is set if the work delays Raft's heartbeats so long that the member's server
	// can become the leader of the mail. The rest of the work then no longer needs the link.
	mayCauseElection bool
	// inGate is set for the sample that a plain .ci/run runs.
	inGate bool
}

type row struct {
	name               string
	workload           workload
	lease              time.Duration
	memberLink, routes cell
}

// The controls are the first two rows.
var rows = []row{
	{
		name:       "concurrent publishes to plain JetStream",
		workload:   plainPublishes,
		lease:      longLease,
		memberLink: cell{maxBytes: 1.1, member: keeps, bystander: keeps},
		routes:     cell{maxBytes: 1.1, member: keeps, bystander: keeps},
	},
	{
		name:       "backlog of a plain JetStream consumer",
		workload:   plainBacklog,
		lease:      defaultLease,
		memberLink: cell{maxBytes: 1.1, member: keeps, bystander: keeps},
		routes:     cell{maxBytes: 1.1, member: keeps, bystander: keeps},
	},
	{
		name:       "concurrent Durable sends",
		workload:   durableSends,
		lease:      longLease,
		memberLink: cell{maxBytes: 1.1, member: keeps, bystander: keeps},
		routes:     cell{maxBytes: 1.1, member: keeps, bystander: keeps, inGate: true},
	},
	{
		name:       "backlog of a mailbox",
		workload:   mailboxBacklog,
		lease:      defaultLease,
		memberLink: cell{maxBytes: 1.1, member: keeps, bystander: keeps, inGate: true},
		routes:     cell{maxBytes: 1.1, member: keeps, bystander: keeps},
	},
	{
		name:       "backlog of a consumer group",
		workload:   groupBacklog,
		lease:      defaultLease,
		memberLink: cell{maxBytes: 1.1, member: keeps, bystander: keeps},
		routes:     cell{maxBytes: 1.1, member: keeps, bystander: keeps},
	},
	{
		name:       "Reliable messages",
		workload:   reliableMessages,
		lease:      defaultLease,
		memberLink: cell{maxBytes: 1.1, member: keeps, bystander: keeps},
		routes:     cell{maxBytes: 1.1, member: keeps, bystander: keeps},
	},
	// A backup gets durable messages in Base64, which adds a third. Its replies share a route with
	// Raft's heartbeats, and can make a follower wait just over 4 s for one. The timeout of an
	// election is random, from 4 to 9 s, so a few runs in a hundred have an election.
	{
		name:       "backup",
		workload:   backupOfMail,
		lease:      defaultLease,
		memberLink: cell{maxBytes: 1.6, member: keeps, bystander: keeps, inGate: true},
		routes:     cell{maxBytes: 1.6, member: keeps, bystander: keeps, mayCauseElection: true, inGate: true},
	},
}

// A column is the link that is limited, and its cells of the table.
type column struct {
	name  string
	cell  func(row) cell
	limit func(*system) byteCounter
}

var columns = []column{
	{
		name:  "link of the member",
		cell:  func(r row) cell { return r.memberLink },
		limit: (*system).limitMemberLink,
	},
	{
		name:  "routes",
		cell:  func(r row) cell { return r.routes },
		limit: (*system).limitRoutes,
	},
}

func TestBulkWorkOnAFullLink(t *testing.T) {
	natstest.Gate(t)
	for _, row := range rows {
		for _, column := range columns {
			t.Run(row.name+"/"+column.name, func(t *testing.T) {
				want := column.cell(row)
				if !want.inGate {
					natstest.Slow(t)
				}
				natstest.FakeTime(t, func(t *testing.T) {
					got := startSystem(t, row.lease).measure(row.workload, column.limit)
					t.Log(got)
					want.check(t, got)
				})
			})
		}
	}
}

func (want cell) check(t *testing.T, got result) {
	if got.err != nil {
		t.Errorf("the work failed: %v", got.err)
	}

	if got.bytes > want.maxBytes {
		t.Errorf("%.2f bytes crossed the link for each useful one, want at most %v", got.bytes, want.maxBytes)
	}

	if want.member == keeps && got.member.without > 0 {
		t.Errorf("the member was without a lease for %v, want 0s", got.member.without)
	}
	if want.bystander == keeps && got.bystander.without > 0 {
		t.Errorf("the bystander was without a lease for %v, want 0s", got.bystander.without)
	}

	if want.mayCauseElection && got.mailLeader == memberServer {
		t.Log("the member's server has become the leader, so only a part of the work crossed the link")
		return
	}
	if got.bytes < 1 { // the work has bypassed the link, so the cell proves nothing
		t.Errorf("%.2f bytes crossed the link for each useful one, want at least 1", got.bytes)
	}
	if limit := maxSlowdown * got.linkTime; got.took > limit {
		t.Errorf("the work took %v, want at most %v", got.took, limit)
	}
}
