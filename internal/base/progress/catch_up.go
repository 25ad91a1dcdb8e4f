package progress

import (
	"context"

	"github.com/nats-io/nats.go/jetstream"
)

// A CatchUp reports the progress of one stream's replicas while they copy it from their leader.
// The zero value is ready to use.
type CatchUp struct {
	observed bool
	lag      uint64 // the sum over the replicas, at the previous call of Observe
}

// Observe calls [Report] if the replicas lag less than at the previous call. The first call counts
// too, because the caller has then reached this stream. group may be nil.
func (c *CatchUp) Observe(ctx context.Context, group *jetstream.ClusterInfo) {
	if group == nil {
		return
	}
	var lag uint64
	for _, replica := range group.Replicas {
		if replica.Offline { // it cannot catch up, and the lag of the others varies with each write
			return
		}
		lag += replica.Lag
	}

	if !c.observed || lag < c.lag {
		Report(ctx)
	}
	c.observed = true
	c.lag = lag
}
