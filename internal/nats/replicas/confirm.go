package replicas

import (
	"context"
	"slices"
	"time"

	"github.com/nats-io/nats.go/jetstream"
)

// maxConfirmations limits the further reads of Confirm. On an overloaded cluster, a healthy
// follower seems unheard in about 2 % of the reports, and hardly ever in three in a row.
const maxConfirmations = 2

// ConfirmTimeout limits those reads together, so that they cannot use up the caller's deadline. The
// fault that has cut off a replica may keep the caller from the leader too.
const ConfirmTimeout = time.Second

// A ReadFunc requests a stream's state once.
type ReadFunc func(context.Context) (*jetstream.StreamInfo, error)

// ReadConfirmed calls read, and then [Confirm]. It fails only if the first read does.
func ReadConfirmed(ctx context.Context, read ReadFunc) (*jetstream.StreamInfo, error) {
	info, err := read(ctx)
	if err != nil {
		return nil, err
	}
	return Confirm(ctx, info, read), nil
}

// Confirm reads a stream's state again, at most twice, while a follower seems never to have replied
// to the leader. It returns that leader's last report, which is usually info itself.
//
// A healthy follower looks the same if it lacks a write, and replies while the report is built,
// because nats-server reads its clock before the times of the replies. One report cannot tell the
// two apart.
//
// A crashed leader is unheard in every report of its successor, until it counts as offline minutes
// later. Each call then costs two requests, so members must not confirm their periodic reads.
func Confirm(ctx context.Context, info *jetstream.StreamInfo, read ReadFunc) *jetstream.StreamInfo {
	ctx, cancel := context.WithTimeout(ctx, ConfirmTimeout)
	defer cancel()

	for range maxConfirmations {
		if info.Cluster == nil || !slices.ContainsFunc(info.Cluster.Replicas, seemsUnheard) {
			break
		}

		// The unheard replica can reply too, if it has no leader or still believes that it leads.
		next, err := read(ctx)
		if err != nil || next.Cluster == nil || next.Cluster.Leader != info.Cluster.Leader {
			break
		}
		info = next
	}
	return info
}

// seemsUnheard reports whether peer would count as silent since its leader's election, although its
// server is not known to be offline. Only a leader reports a lag.
func seemsUnheard(peer *jetstream.PeerInfo) bool {
	return peer.Lag > 0 && !hasReplied(peer) && !peer.Offline
}
