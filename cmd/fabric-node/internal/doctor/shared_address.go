package doctor

import (
	"context"
	"errors"
	"time"

	"github.com/nats-io/nats.go"

	"github.com/natsfabric/natsfabric/internal/kv"
	"github.com/natsfabric/natsfabric/internal/nats/address"
	"github.com/natsfabric/natsfabric/internal/nats/conn"
)

const (
	// samplesPerServer is how many connections doctor opens for each server that it finds behind
	// an address. A random load balancer then hides a second server in one of 1,024 runs.
	samplesPerServer = 10
	// samplingPeriod limits the time for which it does so.
	samplingPeriod = 2 * time.Second
)

// sampleAddress connects to the current address repeatedly, because it may be that of a load
// balancer, and inspects each server that it reaches. Asking the connected server would not find
// those that have no route to it.
func (d *doctor) sampleAddress(ctx context.Context) {
	ctx, cancel := context.WithTimeout(ctx, samplingPeriod)
	defer cancel()

	url := d.nc.ConnectedUrl()
	reached := map[string]bool{d.nc.ConnectedServerId(): true}
	for n := 0; n < samplesPerServer*len(reached) && ctx.Err() == nil; n++ {
		nc, err := d.connectTo(url)
		if conn.IsConnLimit(err) {
			return // doctor's own connection may have taken the last slot
		}
		if err != nil {
			d.Found.add("routes", Warning, "check each server behind that address, and have the load balancer drop those that are down",
				"only some connections to %s succeed: %v", address.Hide(url), err)
			return
		}

		if id := nc.ConnectedServerId(); !reached[id] {
			reached[id] = true
			d.inspectServer(nc)
			d.checkSameJetStream(ctx, nc)
		}
		nc.Close()
	}
}

// checkSameJetStream reports if other, which has the same address as d.nc, leads to a fabric of its
// own. Cluster names do not decide that: leaf nodes share their hub's JetStream without being in
// its cluster, and two clusters may have the same name.
func (d *doctor) checkSameJetStream(ctx context.Context, other *nats.Conn) {
	if d.ctl != d.nc || !d.nc.IsConnected() {
		return // the bucket has another login or address, or the server has just restarted
	}

	if d.hasSeparateBucket(ctx, other) {
		d.Found.add("routes", Critical, "put only servers of one NATS cluster behind that address, or a single server",
			"%s leads to the servers %q and %q, which do not share JetStream, so each has its own leaders and locks",
			address.Hide(d.nc.ConnectedUrl()), d.nc.ConnectedServerName(), other.ConnectedServerName())
	}
}

// hasSeparateBucket reports whether other and d.nc are known to see different buckets, or would
// each create their own.
func (d *doctor) hasSeparateBucket(ctx context.Context, other *nats.Conn) bool {
	var created [2]time.Time // zero if there is no bucket
	for i, nc := range []*nats.Conn{d.nc, other} {
		info, _, err := d.bucketOn(nc).Inspect(ctx)
		switch {
		case err == nil:
			created[i] = info.Created
		case !errors.Is(err, kv.ErrNoBucket):
			return false // other checks report that
		}
	}

	if created[0].IsZero() && created[1].IsZero() {
		return d.ep.Domain == "" && hasUnclusteredJetStream(d.nc) && hasUnclusteredJetStream(other)
	}
	return !created[0].Equal(created[1])
}

func hasUnclusteredJetStream(nc *nats.Conn) bool {
	hasJetStream, _ := nc.ConnectedServerJetStream()
	return hasJetStream && nc.ConnectedClusterName() == ""
}
