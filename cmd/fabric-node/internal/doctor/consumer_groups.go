package doctor

import (
	"encoding/json"
	"slices"
	"strings"

	"github.com/natsfabric/natsfabric/internal/advice"
	"github.com/natsfabric/natsfabric/internal/kv"
	"github.com/natsfabric/natsfabric/internal/lease"
	"github.com/natsfabric/natsfabric/status"
)

// minMembersToPartition is the size from which a consumer group saves much traffic with a partitioned stream.
const minMembersToPartition = 4

// notePartitionedGroup remembers e if it is the start record of a consumer group that reads a partitioned stream.
func (d *doctor) notePartitionedGroup(e kv.Entry) {
	var start struct {
		Filter struct {
			PartitionToken int `json:"partition_token"`
		}
	}
	if strings.HasSuffix(e.Key, ".start") && json.Unmarshal(e.Value, &start) == nil && start.Filter.PartitionToken > 0 {
		d.partitionedStarts = append(d.partitionedStarts, e.Key)
	}
}

// advisePartitioning points out the large consumer groups in which every member receives the whole stream. Such a group
// works correctly, so this is advice and no warning.
func (d *doctor) advisePartitioning(groups []status.Stream) {
	for _, g := range groups {
		if g.Members < minMembersToPartition || slices.Contains(d.partitionedStarts, lease.KeyValue(g.Group, "start")) {
			continue
		}
		d.Found.add("consumers", healthy, "partition the stream, so that each member receives only its share; see docs/streams.md",
			"the server sends the messages of stream %s to each of the %d members of group %s", advice.Quote(g.Name), g.Members, g.Group)
	}
}
