package doctor

import (
	"context"
	"time"
)

const (
	// syncProbes is from how many writes the sync time is estimated.
	syncProbes = 5
	// maxSyncShare limits the time that one renewal of each process takes to sync, as a fraction of
	// the lease. Beyond it, the writes that restart work after a stall can end the leases again.
	maxSyncShare = 0.1

	fixSlowDisk = "use longer leases (--ttl, Config.Lease), a faster disk or three servers"
)

// adviseSyncTime gives advice if a single server's disk is too slow for the running processes.
// This is not a warning, because it rests on an estimate. first is a probe that has just succeeded.
func (d *doctor) adviseSyncTime(ctx context.Context, first probeTimes) {
	if d.bucket.IsReplicated() || len(d.living) == 0 {
		return
	}

	var leasesPerSecond float64
	for _, session := range d.living {
		leasesPerSecond += 1 / session.Lease().Seconds()
	}
	limit := time.Duration(maxSyncShare / leasesPerSecond * float64(time.Second))

	if syncTime := d.estimateSyncTime(ctx, first); syncTime > limit {
		const precision = 10 * time.Microsecond
		d.Found.add("disk", healthy, fixSlowDisk,
			"the server takes about %v to store a write, and the leases in use allow %v, so the fabric may not recover from a stall",
			syncTime.Round(precision), limit.Round(precision))
	}
}

// estimateSyncTime returns the time of the fastest write less that of the fastest read, which is
// the round trip. Slower ones have also waited for the writes of other processes.
func (d *doctor) estimateSyncTime(ctx context.Context, first probeTimes) time.Duration {
	fastest, last := first, first
	for range syncProbes - 1 {
		// nats-server 2.14.0 to 2.14.3 can freeze if a record expires while it is overwritten.
		if last.read+last.write > probeTTL/2 {
			break
		}
		var err error
		if last, err = d.writeProbe(ctx); err != nil {
			break
		}
		fastest.read = min(fastest.read, last.read)
		fastest.write = min(fastest.write, last.write)
	}
	return fastest.write - fastest.read
}
