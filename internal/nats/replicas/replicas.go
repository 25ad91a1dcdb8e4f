// Package replicas counts the members of a JetStream Raft group that are in contact with its
// leader, and decides from that whether to believe a reply: see [CheckLeader]. It uses only what
// the leader reports, so for a stream it needs no system account.
//
// Neither flag of [jetstream.PeerInfo] gives that count. Current is false for a healthy replica
// while a write is in flight, and Offline is set only minutes after a server has crashed.
package replicas

import (
	"math"
	"slices"
	"strings"
	"time"
	"unicode"

	"github.com/nats-io/nats.go/jetstream"
)

// ContactTimeout is how long a replica may be silent. It replies to a heartbeat every second.
const ContactTimeout = 5 * time.Second

// unknownSilence is the Silence of a replica whose last reply is not known. It exceeds any limit.
const unknownSilence time.Duration = math.MaxInt64

// Contact describes the replicas of one stream, or the voters of a cluster.
type Contact struct {
	Want       int      // how many there should be
	Present    []string // the servers that are in contact, including the leader
	Absent     []Absent // in the order of their servers' names
	Unassigned int      // how many have no server, as after the removal of one
}

// An Absent replica has a server, which is not in contact with the leader.
type Absent struct {
	Server  string        // safe to print
	Silence time.Duration // how long it has not replied
}

// OfStream counts the replicas of a stream. A caller that reports or avoids an absent replica must
// [Confirm] info first. One that only asks for a majority does not.
func OfStream(info *jetstream.StreamInfo) Contact {
	return Count(info.Cluster, info.Config.Replicas, info.TimeStamp)
}

// Count counts the members of a group that should have want of them. now is the time of the
// report, on its server's clock. Without a leader there are no heartbeats, so only the servers that
// are known to be offline count as absent.
func Count(group *jetstream.ClusterInfo, want int, now time.Time) Contact {
	if group == nil { // a standalone server, which does not give its name
		return Contact{Want: 1, Present: []string{""}}
	}

	c := Contact{Want: want}
	hasLeader := group.Leader != ""
	for _, peer := range group.Replicas {
		silence := silenceOf(peer, group.LeaderSince, now)
		if peer.Offline || hasLeader && silence > ContactTimeout {
			c.Absent = append(c.Absent, Absent{PrintableName(peer.Name), silence})
		} else {
			c.Present = append(c.Present, PrintableName(peer.Name))
		}
	}
	slices.SortFunc(c.Absent, func(a, b Absent) int { return strings.Compare(a.Server, b.Server) })

	if hasLeader { // a leader does not list itself
		c.Present = append(c.Present, PrintableName(group.Leader))
		c.Unassigned = max(want-len(c.Present)-len(c.Absent), 0)
	}
	return c
}

// hasReplied reports whether peer.Active is the time since a reply. That field is 0 both for a peer
// that has never replied to this leader, and for one that has replied at this instant.
func hasReplied(peer *jetstream.PeerInfo) bool { return peer.Active > 0 || peer.Current }

// silenceOf returns how long peer has not replied.
func silenceOf(peer *jetstream.PeerInfo, leaderSince *time.Time, now time.Time) time.Duration {
	switch {
	case hasReplied(peer):
		return peer.Active
	case leaderSince != nil:
		return now.Sub(*leaderSince)
	}
	return unknownSilence
}

// PrintableName returns a server's name without control characters. Servers forget an absent peer's
// name when they restart, and then report a sentence with its ID, of which this returns the ID.
func PrintableName(name string) string {
	if _, id, ok := strings.Cut(name, "(peerID: "); ok {
		name = strings.TrimSuffix(id, ")")
	}
	return strings.Map(func(r rune) rune {
		if !unicode.IsPrint(r) {
			return unicode.ReplacementChar
		}
		return r
	}, name)
}
