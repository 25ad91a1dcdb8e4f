package balance

import (
	"github.com/natsfabric/natsfabric/internal/coordination/placement"
	"github.com/natsfabric/natsfabric/internal/coordination/record/memberrecord"
	"github.com/natsfabric/natsfabric/internal/coordination/roster"
)

// An ownership tracks which indices one membership may use in a strict mode. It is a state machine without
// I/O, which the reconciler drives. The coordinator's counterpart is [viewPlanner.plan].
//
//	     view grants it          fence written        view revokes it
//	none --------------> unfenced ------------> held ----------------> none
//	                                                                     |
//	           epochToAck, once the work has stopped <-------------------+
//
// It does not watch the lease. The reconciler clears it when the lease is lost, and replaces it for the
// next incarnation.
type ownership struct {
	id        membershipID
	epoch     uint64        // of the newest view
	allowed   placement.Set // what that view grants
	revoking  placement.Set // what it waits for the member to release
	revokedAt uint64        // the epoch of the view's pending revocation, or 0
	held      placement.Set // what the member uses; always a subset of allowed
	acked     uint64        // the newest epoch that the member has acknowledged
}

// applyView applies v if it is newer and includes this membership. It returns the indices that the member
// must stop using.
func (o *ownership) applyView(v *roster.View) (lost placement.Set) {
	self, ok := v.Find(o.id.pid)
	if v.Epoch <= o.epoch || !ok || membershipOf(self) != o.id {
		return ""
	}

	granted := placement.Set(self.Slots)
	if !placement.Eligible(self) {
		// A member that is passive or not ready may be unable to do any work. So it gains nothing,
		// whatever the view says.
		granted = granted.Intersect(o.allowed)
	}
	o.epoch = v.Epoch
	o.allowed = granted
	o.revokedAt = self.RevokedAt
	o.revoking = placement.Set(self.Revoking)
	lost = o.held.Without(o.allowed)
	o.held = o.held.Intersect(o.allowed)
	return lost
}

// epochToAck returns the epoch to acknowledge once the work on the revoked indices has stopped, or 0 if
// there is nothing to acknowledge.
func (o *ownership) epochToAck() uint64 {
	if o.revokedAt > o.acked {
		return o.epoch
	}
	return 0
}

// releaseExcept returns the release of all revoked indices but those whose work is still running.
func (o *ownership) releaseExcept(running placement.Set) memberrecord.PartialRelease {
	return memberrecord.PartialRelease{Released: string(o.revoking.Without(running)), ReleasedAt: o.revokedAt}
}

// ackUnconfirmed reports whether the newest view still lists a revocation that the member has acknowledged.
func (o *ownership) ackUnconfirmed() bool { return o.revokedAt != 0 && o.revokedAt <= o.acked }

// noteAcked records that the acknowledgement of epoch is stored.
func (o *ownership) noteAcked(epoch uint64) { o.acked = max(o.acked, epoch) }

// unfenced returns the indices that are granted, but still need a fence.
func (o *ownership) unfenced() placement.Set { return o.allowed.Without(o.held) }

// noteFenced makes the indices in s held, as far as the newest view still grants them.
func (o *ownership) noteFenced(s placement.Set) { o.held = o.held.Union(s.Intersect(o.allowed)) }
