package kv

import (
	"context"
	"time"

	"github.com/natsfabric/natsfabric/internal/bucketkey"
	"github.com/natsfabric/natsfabric/internal/pause"
)

// A Lane is one of the queues of a [Throttle]. The lanes take turns, so a burst of one kind of
// write delays the other kinds only by a few writes, and no kind starves.
type Lane uint8

const (
	laneBypass     Lane = iota // leases and the fabric's membership, which never wait
	LaneRelease                // releases of claims, and the members and views of groups
	laneClaim                  // claims of elections, and fences
	laneLock                   // the records of locks
	LaneValue                  // runs of jobs, cursors, and checkpoints that are handed over
	laneCheckpoint             // the checkpoints of running work
	laneReport                 // reports and all other records
	laneCount
)

// A laneChoice is the value of a context that names the lane of its writes.
type laneChoice struct {
	lane     Lane
	chosen   bool
	handover <-chan struct{} // see AsCheckpoint
}

type laneChoiceKey struct{}

func laneChoiceOf(ctx context.Context) laneChoice {
	choice, _ := ctx.Value(laneChoiceKey{}).(laneChoice)
	return choice
}

// WithLane returns a context whose writes wait in lane, for cases in which the key does not show
// what a write is for. Do not pass it to a user's function.
func WithLane(ctx context.Context, lane Lane) context.Context {
	return context.WithValue(ctx, laneChoiceKey{}, laneChoice{lane: lane, chosen: true})
}

// AsCheckpoint is [WithLane] for the checkpoints of running work. handover, which may be nil, is
// closed when that work must finish. Its next holder then waits for the write, which therefore
// moves to [LaneValue]. If ctx has a lane already, it keeps that.
func AsCheckpoint(ctx context.Context, handover <-chan struct{}) context.Context {
	if laneChoiceOf(ctx).chosen {
		return ctx
	}
	choice := laneChoice{lane: laneCheckpoint, chosen: true, handover: handover}
	return context.WithValue(ctx, laneChoiceKey{}, choice)
}

// laneOf returns the lane for a write of key.
func laneOf(ctx context.Context, key string) Lane {
	if bucketkey.IsMembership(key) {
		return laneBypass
	}
	if choice := laneChoiceOf(ctx); choice.chosen {
		return choice.lane
	}

	_, isLock := bucketkey.LockHashOf(key)
	switch {
	case isLock:
		return laneLock
	case bucketkey.IsGroupMember(key), bucketkey.IsView(key), bucketkey.IsRosterClaim(key):
		return LaneRelease
	case bucketkey.IsElection(key), bucketkey.IsFence(key):
		return laneClaim
	case bucketkey.IsGroupValue(key), bucketkey.IsElectionValue(key):
		return LaneValue
	}
	return laneReport
}

// WithStallTimeout is [WithLane] with a timeout that starts again while the lane's queue advances.
// So a write gives up soon if NATS is unavailable, but not because many others are ahead of it.
func (b *Bucket) WithStallTimeout(ctx context.Context, lane Lane, timeout time.Duration) (context.Context, context.CancelFunc) {
	ctx, cancel := context.WithCancelCause(WithLane(ctx, lane))
	go func() {
		for pause.For(ctx, timeout) == nil {
			if !b.writes.advancedWithin(lane, timeout) {
				cancel(context.DeadlineExceeded)
			}
		}
	}()
	return ctx, func() { cancel(nil) }
}
