package lease

import (
	"cmp"
	"context"
	"time"

	"github.com/natsfabric/natsfabric/internal/kv"
	"github.com/natsfabric/natsfabric/internal/protocol/bucketkey"
)

// Just after an outage, no running process is Alive until its next renewal is stored. So an expired
// lease is no reason to delete what a process uses. Whoever deletes must first challenge the
// process, or give it the time to renew and look again.

// maxRecoveryTime is longer than the longest backoffTimeout near the server, whatever the lease.
const maxRecoveryTime = 9 * time.Second

// RecoveryTime returns how long after an outage the holder of a PID's claim may need to be [Alive]
// again. It is 0 if that process has left or was found dead.
func RecoveryTime(claim kv.Entry) time.Duration {
	r, err := ParsePID(claim)
	if err != nil || !r.Held() {
		return 0
	}
	return min(recoveryWait(cmp.Or(r.Lease(), DefaultLease)), maxRecoveryTime)
}

// LongestRecoveryTime returns the longest [RecoveryTime] among the processes of a fabric. It reads
// the claims, because a long outage removes the sessions.
func LongestRecoveryTime(ctx context.Context, b *kv.Bucket) (time.Duration, error) {
	claims, err := b.Bulk().List(ctx, bucketkey.AllPIDClaims)
	if err != nil {
		return 0, err
	}

	var longest time.Duration
	for _, claim := range claims {
		longest = max(longest, RecoveryTime(claim))
	}
	return longest, nil
}
