package cli

import (
	"time"

	"github.com/natsfabric/natsfabric/fabric"
	"github.com/natsfabric/natsfabric/internal/coordination/inside"
)

// A LeaseBound is the longest time for which a crashed process can keep what it holds. It is a
// type of its own, so that --ttl is not taken for it: that is only this process's lease.
type LeaseBound time.Duration

// AnyLease is the bound for a holder that may be a guest, as those of jobs and locks are. A guest's
// lease may exceed the fabric's longest.
const AnyLease = LeaseBound(fabric.MaxLease)

// MemberLease returns the bound for a member of node's fabric. It is never below node's own lease.
func MemberLease(node *fabric.Node) LeaseBound {
	return LeaseBound(inside.Host(node).Session.LongestWait())
}

// LeaseWaitTimeout returns the timeout of an operation that may have to wait for that many leases
// of other processes, one after the other. --timeout is for the rest of the operation.
func (o Options) LeaseWaitTimeout(leases int, bound LeaseBound) time.Duration {
	return o.Timeout + time.Duration(leases)*time.Duration(bound)
}
