package status

import (
	"time"

	"github.com/nats-io/nats.go/jetstream"

	"github.com/natsfabric/natsfabric/internal/kv"
)

const (
	// minOverloadedMembers is how many members must lack a lease before the server is blamed.
	minOverloadedMembers = 3
	// maxOverloadedWriteGap is the age of the bucket's last write from which the server counts as
	// storing nothing. That is a stall, as with a full disk, which checkStall reports.
	maxOverloadedWriteGap = time.Second
)

// checkOverload reports if a single server keeps storing writes, but answers them so late that a
// quarter of the members have no lease. Only the members know that, because their records look
// renewed. bucket is nil if there is none.
func (f *Fabric) checkOverload(bucket *jetstream.StreamInfo) {
	if bucket == nil || bucket.Config.Replicas > 1 || f.hasTokenGap() {
		return
	}
	if bucket.TimeStamp.Sub(bucket.State.LastTime) >= maxOverloadedWriteGap {
		return
	}
	waiting, asked := f.countAwaitingRenewal()
	if waiting < minOverloadedMembers || 4*waiting < asked {
		return
	}

	f.overloaded = true
	p := Problem{Severity: Critical, PID: allMembers}
	p.Fix = "if this lasts, stop some members, then use longer leases (--ttl), a faster disk or three servers; " + membersCPUFix
	f.addProblem(CodeLeasesExpired, p, f.command("doctor"),
		"%d members have no lease: NATS is overloaded, and answers their renewals too late", waiting)
}

// countAwaitingRenewal returns how many of the members that have replied have no lease, only
// because their renewal has no reply yet. After a server's restart, they report another cause.
func (f *Fabric) countAwaitingRenewal() (waiting, asked int) {
	for _, m := range f.Members {
		v := m.Vitals
		if v == nil || v.Lease == 0 {
			continue
		}
		asked++
		if v.Left <= 0 && v.trouble == kv.Unanswered {
			waiting++
		}
	}
	for _, d := range f.Gone {
		if d.listed && d.trouble == kv.Unanswered {
			asked++
			waiting++
		}
	}
	return waiting, asked
}
