package doctor

import (
	"context"
	"fmt"

	"github.com/natsfabric/natsfabric/internal/kv"
	"github.com/natsfabric/natsfabric/internal/lease"
	"github.com/natsfabric/natsfabric/internal/replicas"
)

// adviseLease advises a lease that outlasts an election among the servers, if a process has a
// shorter one. While none runs, it goes by --ttl. This is not a warning, because a short lease is a
// valid choice: it replaces a crashed leader sooner.
func (d *doctor) adviseLease(ctx context.Context, living []lease.SessionRecord) {
	who, shortest := "a process", d.App.Opts.TTL
	for i, r := range living {
		if i == 0 || r.Lease() < shortest {
			who, shortest = r.PID, r.Lease()
		}
	}
	if !d.slowElections || shortest >= kv.ReplicatedLease {
		return
	}

	fix := fmt.Sprintf("use a lease of %v (--ttl, Config.Lease)", kv.ReplicatedLease)
	if limit, err := d.bucket.ReadMaxLease(ctx); err == nil && limit < kv.ReplicatedLease {
		fix += "; first, as an admin: " + d.App.Command("fabric edit --lease %v", kv.ReplicatedLease)
	}
	d.Found.add("lease", healthy, fix,
		"unless the servers hold early elections, losing one can stop writes for %v, and %s with its lease of %v may lose its work",
		replicas.MaxElectionTime, who, shortest)
}
