package balance

import (
	"github.com/natsfabric/natsfabric/internal/placement"
	"github.com/natsfabric/natsfabric/internal/roster"
)

// An ownership is the member's side of a strict kind. It decides what one membership may act on.
// It does no I/O: its owner tells it what happens. The coordinator's side is [poll.plan].
//
//	view: in Slots            fenced                  view: not in Slots
//	    ----------> wanted ------------> held ----------------------------> nothing
//	                                                                          |
//	             the work has stopped, written as acknowledged: due() -------+
//
// The keeper does not watch the lease. When the lease is lost the keeper is dropped, and the
// next incarnation has a new one.
type ownership struct {
	id        membershipID
	epoch     uint64        // of the newest view
	allowed   placement.Set // what that view lets the member have
	revokedAt uint64        // the epoch at which that view took something, 0 if nothing is open
	held      placement.Set // what the member acts on, always a subset of may
	acked     uint64        // the newest epoch that the member has acknowledged
}

// applyView notes the newest view, if the view has this very membership. It returns what the
// member must not act on any more.
func (o *ownership) applyView(v *roster.View) (lost placement.Set) {
	self, ok := v.Find(o.id.pid)
	if v.Epoch <= o.epoch || !ok || membershipOf(self) != o.id {
		return ""
	}
	o.epoch, o.allowed, o.revokedAt = v.Epoch, placement.Set(self.Slots), self.Mark
	lost = o.held.Without(o.allowed)
	o.held = o.held.Intersect(o.allowed)
	return lost
}

// epochToAck returns the epoch to acknowledge once the work on everything that is not held has
// stopped. It returns 0 if there is nothing to acknowledge.
func (o *ownership) epochToAck() uint64 {
	if o.revokedAt > o.acked {
		return o.epoch
	}
	return 0
}

// ackUnconfirmed reports whether the newest view still waits for something to be given up, although
// the member has acknowledged it.
func (o *ownership) ackUnconfirmed() bool { return o.revokedAt != 0 && o.revokedAt <= o.acked }

// noteAcked notes that epoch was acknowledged.
func (o *ownership) noteAcked(epoch uint64) { o.acked = max(o.acked, epoch) }

// unfenced returns what the member may hold and does not hold yet.
func (o *ownership) unfenced() placement.Set { return o.allowed.Without(o.held) }

// noteFenced lets the member act on s, as far as the newest view still allows it.
func (o *ownership) noteFenced(s placement.Set) { o.held = o.held.Union(s.Intersect(o.allowed)) }
