package kv

import (
	"context"
	"slices"
	"time"

	"github.com/nats-io/nats.go/jetstream"
)

// maxCampaignGap is longer than the time between two election campaigns of a replica, which is at most 9 s in nats-server.
const maxCampaignGap = 12 * time.Second

// WhyNoLeader tells the two lasting reasons for [ErrNoLeader] apart. It returns NoRoom if the servers have reached their storage
// limit, and otherwise Unserved.
//
// A server of a cluster that has reached its limit stops replicating, and reports that only in its own log. It also stops
// campaigning to lead its streams, whereas a replica that lacks a majority campaigns every few seconds, which counts as its
// activity. The cluster's metadata does not count toward the limit, so the account can still be read.
func (b *Bucket) WhyNoLeader(ctx context.Context) Trouble {
	info, err := b.info(ctx)
	if err != nil || !stoppedCampaigning(info.Cluster) {
		return Unserved
	}
	if _, err := b.Account(ctx); err != nil {
		return Unserved
	}
	return NoRoom
}

// stoppedCampaigning reports whether a stream has no leader, and no replica has been active lately.
func stoppedCampaigning(c *jetstream.ClusterInfo) bool {
	active := func(p *jetstream.PeerInfo) bool { return p.Active > 0 && p.Active < maxCampaignGap } // 0 means never
	return c != nil && c.Leader == "" && len(c.Replicas) > 0 && !slices.ContainsFunc(c.Replicas, active)
}
