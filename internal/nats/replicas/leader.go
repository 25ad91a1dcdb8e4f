package replicas

import (
	"context"
	"fmt"
	"slices"
	"time"

	"github.com/nats-io/nats.go/jetstream"

	"github.com/natsfabric/natsfabric/internal/base/pause"
	"github.com/natsfabric/natsfabric/internal/nats/jsapi"
)

const (
	// maxMajoritySilence is how long a leader is believed without hearing from a majority. It is
	// longer than the gap between two heartbeats, which is at most 2 s, and shorter than the 4 s
	// after which an ordinary election can begin.
	maxMajoritySilence = 3 * time.Second

	// lateFollowerTimeout is how long a read waits for followers that may only be late.
	lateFollowerTimeout = MaxElectionTime - maxMajoritySilence
)

// errNoLeader has the code with which a replica without a leader refuses other requests, so callers
// retry and explain it as they do during an election.
var errNoLeader = &jetstream.APIError{
	Code:        503,
	ErrorCode:   jsapi.Unavailable,
	Description: "the stream has no leader with a majority",
}

// CheckLeader decides whether to believe the state of a stream or a consumer, given the group in
// the same reply. A replica without a leader describes its copy however old that is, and so does a
// leader that is cut off. So a reply counts only if its leader has recently heard from a majority.
// Otherwise the error has the code [jsapi.Unavailable].
//
// This limits the age of a reply, but does not prove that it is current: after an early election,
// a successor can write while the old leader still passes. A healthy group can also fail for a
// moment, so a caller that does not retry needs [ReadFromLeader].
func CheckLeader(group *jetstream.ClusterInfo) error {
	if !HasMajority(group, maxMajoritySilence) {
		return errNoLeader
	}
	return nil
}

// HasMajority reports whether group has a leader that has heard from a majority within the given
// time. That is always true without replicas.
func HasMajority(group *jetstream.ClusterInfo, within time.Duration) bool {
	if group == nil || len(group.Replicas) == 0 {
		return true
	}
	if group.Leader == "" {
		return false
	}

	voters, heard := 1, 1 // a leader does not list itself
	for _, peer := range group.Replicas {
		if peer.Pending { // it is being added, and has no vote yet
			continue
		}
		voters++
		if hasReplied(peer) && peer.Active < within {
			heard++
		}
	}
	return heard > voters/2
}

// ReadFromLeader calls read until [CheckLeader] accepts the group that it returns, which on a
// healthy cluster is once. It waits for up to handover for a new leader, and longer for followers
// that may be late. Then it returns the error of CheckLeader. An error of read is not retried.
func ReadFromLeader(ctx context.Context, handover time.Duration, read func() (*jetstream.ClusterInfo, error)) error {
	group, err := read()
	firstReply := time.Now()

	for err == nil && CheckLeader(group) != nil {
		timeout := handover
		if mayHaveLateFollowers(group) {
			timeout = lateFollowerTimeout
		}
		if time.Since(firstReply) >= timeout {
			return errNoLeader
		}

		err = pause.BeforeRetry(ctx)
		if err == nil {
			group, err = read()
		}
		if err != nil && ctx.Err() != nil { // a deadline must not hide the reason for the wait
			return fmt.Errorf("%w: %w", err, errNoLeader)
		}
	}
	return err
}

// mayHaveLateFollowers reports whether a leader may yet regain its majority, because a follower is
// only new, behind a full route, or on a slow disk. One that has been out of contact for
// MaxElectionTime has begun an election.
func mayHaveLateFollowers(group *jetstream.ClusterInfo) bool {
	mayBeLate := func(peer *jetstream.PeerInfo) bool { return peer.Active < MaxElectionTime }
	return group.Leader != "" && slices.ContainsFunc(group.Replicas, mayBeLate)
}
