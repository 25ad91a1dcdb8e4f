package streamcopy

import (
	"context"
	"slices"
	"time"

	"github.com/natsfabric/natsfabric/internal/names"
)

// listTimeout is longer than the 4 s for which a cluster waits for a consumer that does not reply.
const listTimeout = 5 * time.Second

// A Consumer is what a copy keeps of a consumer.
type Consumer struct {
	Name   string `json:"name"`
	Config Config `json:"config"`
	// AckFloor is the position up to which the consumer has acknowledged every message.
	AckFloor Position `json:"ack_floor"`
}

// A Position names a delivery of a consumer, and its message in the stream.
type Position struct {
	Consumer uint64 `json:"consumer_seq"`
	Stream   uint64 `json:"stream_seq"`
}

// IsDurable reports whether the consumer has a durable name.
func (c Consumer) IsDurable() bool { return c.Config.Text("durable_name") != "" }

// Matches reports whether the consumer gets the messages of subject.
func (c Consumer) Matches(subject string) bool {
	if filter := c.Config.Text("filter_subject"); filter != "" {
		return names.Matches(subject, filter)
	}
	filters, _ := c.Config["filter_subjects"].([]any)
	return len(filters) == 0 || slices.ContainsFunc(filters, func(element any) bool {
		filter, _ := element.(string)
		return names.Matches(subject, filter)
	})
}

// HasRelativeStart reports whether the consumer's first message depends on what its stream had when
// the consumer was created. A restoring server cannot find that message again, because it creates
// the consumers before the messages.
func (c Consumer) HasRelativeStart() bool {
	policy := c.Config.Text("deliver_policy")
	return policy != "all" && policy != "by_start_sequence"
}

// InactiveThreshold returns for how long the consumer may be unused before it expires, or 0.
func (c Consumer) InactiveThreshold() time.Duration {
	return time.Duration(c.Config.Int("inactive_threshold"))
}

// A ConsumerList has the consumers of a stream.
type ConsumerList struct {
	Consumers []Consumer
	Missing   []string // the names of further consumers, which did not reply
	// Changed means that the list may lack others, because their number changed between two pages.
	Changed bool
	// StartsAfter has, for each consumer that has never delivered a message, the stream sequence
	// after which it begins. The ack floor of a replicated consumer does not show that, because it
	// is 0 until the first acknowledgement.
	StartsAfter map[string]uint64

	replicas map[string]replicaSet // by the name of the consumer
}

// Has reports whether the list names a consumer, even as missing.
func (l ConsumerList) Has(name string) bool {
	_, replied := l.replicas[name]
	return replied || slices.Contains(l.Missing, name)
}

// ListConsumers returns the consumers of a stream.
func (c Client) ListConsumers(ctx context.Context, stream string) (ConsumerList, error) {
	list := ConsumerList{StartsAfter: map[string]uint64{}, replicas: map[string]replicaSet{}}
	for offset, total := 0, 0; ; {
		var page struct {
			Total     int      `json:"total"`
			Limit     int      `json:"limit"`
			Missing   []string `json:"missing"`
			Consumers []struct {
				Consumer
				Cluster    replicaSet `json:"cluster"`
				Delivered  Position   `json:"delivered"`
				AckPending int        `json:"num_ack_pending"`
			} `json:"consumers"`
		}
		if err := c.retryFrom(ctx, listTimeout, "CONSUMER.LIST."+stream, map[string]int{"offset": offset}, &page); err != nil {
			return ConsumerList{}, err
		}

		list.Missing = append(list.Missing, page.Missing...)
		for _, info := range page.Consumers {
			// An offline consumer is among the missing ones, and is also listed without a name.
			if _, listed := list.replicas[info.Name]; !listed && info.Name != "" {
				list.Consumers = append(list.Consumers, info.Consumer)
				list.replicas[info.Name] = info.Cluster
				if info.Delivered.Consumer == 0 && info.AckPending == 0 {
					list.StartsAfter[info.Name] = info.Delivered.Stream
				}
			}
		}
		if offset > 0 && page.Total != total {
			list.Changed = true
		}

		total = page.Total
		offset += page.Limit
		if page.Limit == 0 || offset >= total {
			list.Changed = list.Changed || len(list.Consumers)+len(list.Missing) < total
			return list, nil
		}
	}
}

// AckFloors returns, for each durable consumer, the stream sequence up to which it has acknowledged
// every message. Ephemeral consumers can disappear at any time.
func AckFloors(consumers []Consumer) map[string]uint64 {
	floors := map[string]uint64{}
	for _, c := range consumers {
		if c.IsDurable() {
			floors[c.Name] = c.AckFloor.Stream
		}
	}
	return floors
}
