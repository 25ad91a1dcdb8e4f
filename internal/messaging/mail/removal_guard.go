package mail

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/nats-io/nats.go/jetstream"

	"github.com/natsfabric/natsfabric/internal/nats/replicas"
)

const (
	// maxPullGap is longer than the round trip between the end of one pull and the next.
	maxPullGap = 500 * time.Millisecond
	// pullRecoveryTime is how long a new leader may lack the pull of a running process, which
	// resends it after two missed heartbeats.
	pullRecoveryTime = 3 * pullHeartbeat
	// firstElectionTime is how soon after its creation a mailbox has its first leader.
	firstElectionTime = time.Second
)

// errMayPull makes [Store.Remove] retry, so that a running process has time to send a pull.
var errMayPull = errors.New("it is not known yet whether its process still reads it")

// A ProcessCheck reports a fact about the process with a PID.
type ProcessCheck func(ctx context.Context, pid string) (bool, error)

// A RemovalGuard keeps [Store.Remove] from removing a mailbox that a process reads. Use one guard
// for all mailboxes of a clean-up, so that their waits do not add up. It is not safe for
// concurrent use.
//
// A waiting pull proves that a mailbox is in use, but a running process has none in three cases:
// the pull was lost with the mailbox's last leader, its inbox is full, or it is between two pulls.
// A process may also run without its mailbox. So where a pull will follow, the guard waits for
// that instead of refusing. The bucket can spare it that wait, but need not be readable.
type RemovalGuard struct {
	// IsRunning reports whether the process has a lease and a connection.
	IsRunning ProcessCheck
	// HoldsPID is also true for a process that has lost those together with a server.
	HoldsPID ProcessCheck

	gapEnd time.Time // of the clean-up's only wait for maxPullGap; zero until that has begun
}

// check returns nil if box, the mailbox of pid, may be removed, and [ErrInUse] if it must stay.
func (g *RemovalGuard) check(ctx context.Context, pid string, box *jetstream.ConsumerInfo) error {
	if err := replicas.CheckLeader(box.Cluster); err != nil {
		return err
	}

	switch {
	case box.NumWaiting > 0:
		return ErrInUse
	case hasNewLeader(box):
		return g.checkLostPull(ctx, pid)
	case box.NumAckPending > 0:
		return g.checkFullInbox(ctx, pid)
	default:
		return g.checkPullGap(ctx, pid)
	}
}

// hasNewLeader reports whether a pull may have been lost with an earlier leader, and not have been
// resent yet. Older servers do not say since when they lead.
func hasNewLeader(box *jetstream.ConsumerInfo) bool {
	if box.Cluster == nil || box.Cluster.LeaderSince == nil {
		return false
	}

	since := *box.Cluster.LeaderSince
	isFirst := since.Sub(box.Created) < firstElectionTime
	return !isFirst && box.TimeStamp.Sub(since) < pullRecoveryTime
}

// checkLostPull ignores the lease, because the election may have outlasted it.
func (g *RemovalGuard) checkLostPull(ctx context.Context, pid string) error {
	if held, err := g.HoldsPID(ctx, pid); held || err != nil {
		return errMayPull
	}
	return nil
}

// checkFullInbox cannot wait for a pull, because an inbox may stay full for any length of time.
func (g *RemovalGuard) checkFullInbox(ctx context.Context, pid string) error {
	running, err := g.IsRunning(ctx, pid)
	if err != nil {
		return fmt.Errorf("check whether its process is up: %w", err)
	}
	if running {
		return ErrInUse
	}
	return nil
}

// checkPullGap begins the wait at the first process that may be running.
func (g *RemovalGuard) checkPullGap(ctx context.Context, pid string) error {
	if g.gapEnd.IsZero() {
		if running, err := g.IsRunning(ctx, pid); err == nil && !running {
			return nil
		}
		g.gapEnd = time.Now().Add(maxPullGap)
	}

	if time.Now().Before(g.gapEnd) {
		return errMayPull
	}
	return nil
}
