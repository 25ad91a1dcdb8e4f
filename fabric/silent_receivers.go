package fabric

import (
	"cmp"
	"context"
	"maps"
	"sync"
	"time"

	"github.com/natsfabric/natsfabric/internal/base/pause"
	"github.com/natsfabric/natsfabric/internal/coordination/lease"
	"github.com/natsfabric/natsfabric/internal/messaging/broadcast"
	"github.com/natsfabric/natsfabric/internal/messaging/publish"
	"github.com/natsfabric/natsfabric/internal/nats/conn"
	"github.com/natsfabric/natsfabric/internal/protocol/bucketkey"
)

const (
	// silenceCheckInterval is how often a drain looks for silent receivers.
	silenceCheckInterval = 500 * time.Millisecond
	// renewalSlack is how long a renewal that is due may take to reach the bucket.
	renewalSlack = 500 * time.Millisecond
)

// silentReceivers lets a node that leaves give up the receivers whose hosts have died. The server
// keeps their subscriptions for minutes, so nothing bounces, and their leases can outlast a deploy.
//
// A receiver behind a backlog is silent too. So a receiver is given up only after the node has
// waited for its FinishTimeout, and only if it has renewed no lease during its silence,
// although a renewal is overdue.
type silentReceivers struct {
	*transportEnv
	out        *publish.Publisher
	broadcasts *broadcast.Sender
}

// giveUpFrom calls giveUp from the given time on, until the node closes.
func (sr silentReceivers) giveUpFrom(start time.Time) {
	for wait := time.Until(start); pause.For(sr.scope.Ctx, wait) == nil; wait = silenceCheckInterval {
		sr.giveUp(sr.scope.Ctx)
	}
}

// giveUp makes each receiver that seems dead count as missing, until it responds: see
// missingMembers. So only its broadcasts are excused. The Standard sends to a guest that seems dead
// are reported.
func (sr silentReceivers) giveUp(ctx context.Context) {
	silent := sr.out.Silent()
	maps.Copy(silent, sr.broadcasts.Silent())
	maps.DeleteFunc(silent, func(_ string, since time.Time) bool { return time.Since(since) < reconnectTimeout })
	if len(silent) == 0 || sr.cfg.bucket == nil {
		return
	}

	// All receivers are silent if this node is cut off.
	ctx, cancel := context.WithTimeout(ctx, leaverProbeTimeout)
	defer cancel()
	if conn.Flush(ctx, sr.nc) != nil {
		return
	}

	var checks sync.WaitGroup
	for pid, since := range silent {
		checks.Go(func() {
			if !sr.mayBeAlive(ctx, pid, since) {
				sr.out.GiveUpSilent(pid)
				sr.broadcasts.GiveUpSilent(pid)
			}
		})
	}
	checks.Wait()
}

// mayBeAlive reports whether pid has renewed its lease since the given time, its next renewal is
// not overdue, or a read fails.
func (sr silentReceivers) mayBeAlive(ctx context.Context, pid string, since time.Time) bool {
	silence := time.Since(since) // first, so that slow reads cannot move an older renewal into it
	serverTime, clockErr := sr.cfg.bucket.Clock(ctx)
	session, readErr := sr.cfg.bucket.Get(ctx, bucketkey.Session(pid))
	if cmp.Or(clockErr, readErr) != nil {
		return true
	}
	if session.Value == nil {
		return false
	}

	record, err := lease.ParseSession(session)
	if err != nil || serverTime.Sub(session.Stored) < silence {
		return true
	}
	return serverTime.Sub(lease.RenewalDue(session.Stored, record.Lease())) < renewalSlack
}
