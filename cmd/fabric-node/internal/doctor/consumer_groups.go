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

// noteConsumerGroups remembers the streams that the consumer groups among entries read, and which of them are partitioned.
func (d *doctor) noteConsumerGroups(entries []kv.Entry) {
	for _, g := range consumerecord.ParseGroups(entries) {
		if stream := g.Start.Stream; !strings.ContainsAny(stream, ".*> \t\r\n") && !slices.Contains(d.streams, stream) {
			d.streams = append(d.streams, stream)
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
