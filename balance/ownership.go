package balance

import (
	"github.com/natsfabric/natsfabric/internal/placement"
	"github.com/natsfabric/natsfabric/internal/roster"
)

// A keeper is the member's side of a strict kind. It decides what one membership may act on.
// It does no I/O: its owner tells it what happens. The coordinator's side is [poll.plan].
//
//	view: in Slots            fenced                  view: not in Slots
//	    ----------> wanted ------------> held ----------------------------> nothing
//	                                                                          |
//	             the work has stopped, written as acknowledged: due() -------+
//
// The keeper does not watch the lease. When the lease is lost the keeper is dropped, and the
// next incarnation has a new one.
type keeper struct {
	id    identity
	epoch uint64        // of the newest view
	may   placement.Set // what that view lets the member have
	mark  uint64        // the epoch at which that view took something, 0 if nothing is open
	held  placement.Set // what the member acts on, always a subset of may
	acked uint64        // the newest epoch that the member has acknowledged
}

// see notes the newest view, if the view has this very membership. It returns what the
// member must not act on any more.
func (k *keeper) see(v *roster.View) (lost placement.Set) {
	self, ok := v.Find(k.id.pid)
	if v.Epoch <= k.epoch || !ok || identityOf(self) != k.id {
		return ""
	}
	k.epoch, k.may, k.mark = v.Epoch, placement.Set(self.Slots), self.Mark
	lost = k.held.Without(k.may)
	k.held = k.held.Intersect(k.may)
	return lost
}

// due returns the epoch to acknowledge once the work on everything that is not held has
// stopped. It returns 0 if there is nothing to acknowledge.
func (k *keeper) due() uint64 {
	if k.mark > k.acked {
		return k.epoch
	}
	return 0
}

// open reports whether the newest view still waits for something to be given up, although
// the member has acknowledged it.
func (k *keeper) open() bool { return k.mark != 0 && k.mark <= k.acked }

// acknowledged notes that epoch was acknowledged.
func (k *keeper) acknowledged(epoch uint64) { k.acked = max(k.acked, epoch) }

// wanted returns what the member may hold and does not hold yet.
func (k *keeper) wanted() placement.Set { return k.may.Without(k.held) }

// fenced lets the member act on s, as far as the newest view still allows it.
func (k *keeper) fenced(s placement.Set) { k.held = k.held.Union(s.Intersect(k.may)) }
