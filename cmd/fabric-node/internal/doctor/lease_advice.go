package doctor

import (
	"context"
	"fmt"
	"time"

	"github.com/natsfabric/natsfabric/internal/coordination/lease"
	"github.com/natsfabric/natsfabric/internal/kv"
	"github.com/natsfabric/natsfabric/internal/nats/replicas"
)

// adviseLease advises a lease that outlasts an election among the servers, if a process has a
// shorter one. While none runs, it goes by --ttl, or by what an unset lease would be. This is not
// a warning, because a short lease is a valid choice: it replaces a crashed leader sooner.
func (d *doctor) adviseLease(ctx context.Context, living []lease.SessionRecord) {
	allowed := kv.ReplicatedLease
	if limit, err := d.bucket.ReadMaxLease(ctx); err == nil && limit > 0 {
		allowed = min(allowed, limit)
	}

	who, shortest := "a process", allowed
	if d.App.Opts.TTLGiven {
		shortest = d.App.Opts.TTL
	}
	for i, r := range living {
		if i == 0 || r.Lease() < shortest {
			who, shortest = r.PID, r.Lease()
		}
	}
	if !d.isShortLease(shortest) {
		return
	}

	fix := longerLeaseFix()
	if allowed < kv.ReplicatedLease {
		fix += "; first, as an admin: " + d.App.Command("fabric edit --lease %v", kv.ReplicatedLease)
	}
	d.reportShortLease(who, shortest, fix)
}

// isShortLease reports whether an election among the servers can outlast a lease.
func (d *doctor) isShortLease(ttl time.Duration) bool {
	return d.slowElections && ttl < kv.ReplicatedLease
}

func longerLeaseFix() string {
	return fmt.Sprintf("leave --ttl and Config.Lease unset, or use a lease of %v", kv.ReplicatedLease)
}

func (d *doctor) reportShortLease(who string, ttl time.Duration, fix string) {
	d.Found.add("lease", healthy, fix,
		"unless the servers hold early elections, losing one can stop writes for %v, and %s with its lease of %v may lose its work",
		replicas.MaxElectionTime, who, ttl)
}
