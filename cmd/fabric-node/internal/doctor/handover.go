package doctor

import (
	"context"
	"slices"
	"time"

	"github.com/nats-io/nats.go/jetstream"

	"github.com/natsfabric/natsfabric/internal/base/pause"
	"github.com/natsfabric/natsfabric/internal/kv"
)

// newLeaderTimeout limits how long the search for a new leader delays the report of a real outage.
const newLeaderTimeout = 3 * kv.HandoverTimeout

// runAcrossHandover calls check. If that finds something critical while the servers change a
// leader, as in every rolling restart, it discards those findings and calls check once more.
func (d *doctor) runAcrossHandover(ctx context.Context, check func(context.Context)) {
	before := *d // a shallow copy is enough, because checks only append to its slices
	began := time.Now()
	check(ctx)

	critical := slices.ContainsFunc(d.Found[len(before.Found):], func(f Finding) bool { return f.Severity == Critical })
	clustered := d.bucket.IsReplicated() || d.ctl.ConnectedClusterName() != ""
	if critical && clustered && d.hasNewLeaderSince(ctx, began) {
		*d = before
		check(ctx)
	}
}

// hasNewLeaderSince lets a handover finish, and reports whether JetStream, the bucket or a stream
// of durable messages has got its leader after a local time.
func (d *doctor) hasNewLeaderSince(ctx context.Context, since time.Time) bool {
	ctx, cancel := context.WithTimeout(ctx, newLeaderTimeout)
	defer cancel()
	if pause.For(ctx, kv.HandoverTimeout) != nil {
		return false
	}

	if d.account == nil { // JetStream as a whole was unavailable
		_, err := d.bucket.Account(ctx)
		return err == nil
	}

	hasNewLeader := func(info *jetstream.StreamInfo) bool {
		c := info.Cluster
		return c != nil && c.LeaderSince != nil && info.TimeStamp.Sub(*c.LeaderSince) <= time.Since(since)
	}
	if info, _, err := d.bucket.Inspect(ctx); err == nil && hasNewLeader(info) {
		return true
	}
	streams, _ := d.mailStore().Streams(ctx) // checkMailStreams reports the error
	return slices.ContainsFunc(streams, hasNewLeader)
}
