package locksweep

import (
	"context"

	"github.com/natsfabric/natsfabric/internal/base/pause"
	"github.com/natsfabric/natsfabric/internal/coordination/lease"
	"github.com/natsfabric/natsfabric/internal/coordination/record/lockrecord"
	"github.com/natsfabric/natsfabric/internal/protocol/bucketkey"
)

// maxChallengeAttempts limits how long a sweep tries to end one incarnation, which may be renewing its
// lease again. The next sweep starts again.
const maxChallengeAttempts = 5

// ownerStates is what one sweep knows about the incarnations that lock records name.
type ownerStates struct {
	session *lease.Session
	known   map[lockrecord.Owner]ownerState
}

// The zero ownerState is that of an incarnation that is treated as alive.
type ownerState struct {
	over bool
	// challenger is set if the lease has expired by the server's clock, which proves nothing.
	challenger *lease.Challenger
}

func newOwnerStates(session *lease.Session) ownerStates {
	return ownerStates{session, map[lockrecord.Owner]ownerState{}}
}

func (o ownerStates) isOver(e lockrecord.Entry) bool    { return o.known[e.Owner].over }
func (o ownerStates) isSuspect(e lockrecord.Entry) bool { return o.known[e.Owner].challenger != nil }

func (o ownerStates) isLiveWaiter(e lockrecord.Entry) bool {
	return e.Slot == 0 && !o.isOver(e) && !o.isSuspect(e)
}

// read reads the claims and sessions of the owners in records that are not known yet. It skips those
// ahead of a live waiter, so that a long queue costs no more than a short one.
func (o ownerStates) read(ctx context.Context, records []lockrecord.Record) error {
	var last, rest []lockrecord.Entry
	for _, r := range records {
		last = append(last, r.Entries[len(r.Entries)-1])
	}
	if err := o.readOwners(ctx, last); err != nil {
		return err
	}

	for i, r := range records {
		if !o.isLiveWaiter(last[i]) {
			rest = append(rest, r.Entries...)
		}
	}
	return o.readOwners(ctx, rest)
}

func (o ownerStates) readOwners(ctx context.Context, entries []lockrecord.Entry) error {
	var owners []lockrecord.Owner
	var keys []string
	for _, e := range entries {
		if _, known := o.known[e.Owner]; !known {
			o.known[e.Owner] = ownerState{}
			owners = append(owners, e.Owner)
			keys = append(keys, bucketkey.PIDClaim(e.PID), bucketkey.Session(e.PID))
		}
	}
	if len(owners) == 0 {
		return nil
	}

	now, err := o.session.Bucket().Clock(ctx)
	if err != nil {
		return err
	}
	stored, err := o.session.Bucket().GetAll(ctx, keys)
	if err != nil {
		return err
	}

	for i, owner := range owners {
		claim, session := stored[2*i], stored[2*i+1]
		_, alive := lease.Alive(claim, session, now)
		switch {
		case lease.ProvesOver(claim, owner.Inc):
			o.known[owner] = ownerState{over: true}
		case !alive && owner.PID != o.session.PID():
			challenger := o.session.Challenger(owner.PID, owner.Inc)
			challenger.See(session)
			o.known[owner] = ownerState{challenger: challenger}
		}
	}
	return nil
}

// challenge waits until the lease of a suspect has expired, and ends it unless it has renewed. It does
// nothing for other owners.
func (o ownerStates) challenge(ctx context.Context, owner lockrecord.Owner) error {
	challenger := o.known[owner].challenger
	if challenger == nil {
		return nil
	}

	for range maxChallengeAttempts {
		over, wait := challenger.Challenge(ctx)
		o.known[owner] = ownerState{over: over}
		if over {
			break
		}
		if err := pause.For(ctx, wait); err != nil {
			return err
		}
	}
	return nil
}
