package doctor

import (
	"slices"
	"strings"

	"github.com/natsfabric/natsfabric/internal/base/advice"
	"github.com/natsfabric/natsfabric/internal/coordination/record/consumerecord"
	"github.com/natsfabric/natsfabric/internal/kv"
	"github.com/natsfabric/natsfabric/status"
)

// minMembersToPartition is the size from which a consumer group saves much traffic with a partitioned stream.
const minMembersToPartition = 4

// illegalInStreamName has the characters that a stream's name cannot have.
const illegalInStreamName = ".*> \t\r\n"

// noteConsumerGroups remembers the streams that the consumer groups among entries read or keep
// states in, and which groups are partitioned.
func (d *doctor) noteConsumerGroups(entries []kv.Entry) {
	values := map[string][]byte{}
	for _, e := range entries {
		values[e.Key] = e.Value
	}

	d.stateStreams = map[string]bool{}
	for _, g := range consumerecord.ParseGroups(entries) {
		if stream := g.Start.Stream; !strings.ContainsAny(stream, illegalInStreamName) && !slices.Contains(d.streams, stream) {
			d.streams = append(d.streams, stream)
		}
		states := consumerecord.ParseOutputClaim(values[consumerecord.StateClaimKey(g.Name)])
		if states.Stream != "" && !strings.ContainsAny(states.Stream, illegalInStreamName) {
			d.stateStreams[states.Stream] = true
		}
		if g.Start.Filter.Partitioned() {
			d.partitionedGroups = append(d.partitionedGroups, g.Name)
		}
	}
}

// advisePartitioning points out the large consumer groups in which every member receives the whole stream. Such a group
// works correctly, so this is advice and no warning.
func (d *doctor) advisePartitioning(groups []status.Stream) {
	for _, g := range groups {
		if g.Members < minMembersToPartition || slices.Contains(d.partitionedGroups, g.Group) {
			continue
		}
		d.Found.add("consumers", healthy, "partition the stream, so that each member receives only its share; see docs/streams.md",
			"the server sends the messages of stream %s to each of the %d members of group %s", advice.Quote(g.Name), g.Members, g.Group)
	}
}
