package roster

import "github.com/natsfabric/natsfabric/internal/coordination/lease"

// StandsBy reports whether the node waits for the roster's claim.
func (r *Roster) StandsBy() bool { return r.coordinatorClaim.Phase() == lease.PhaseWaiting }

// Named is what a member that says it coordinates sends to name a view.
func Named(pid string, epoch, token uint64) []byte { return beaconOf(epoch, token, pid, nil).encode() }

// Next is what a coordinator with the given token sends when it has written a view after v that has the same members.
func Next(pid string, v *View, token uint64) []byte {
	return announcement{Epoch: v.Epoch + 1, Token: token, Prev: v.Epoch, After: v.Token, PID: pid}.encode()
}
