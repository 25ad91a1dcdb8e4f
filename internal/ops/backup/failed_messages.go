package backup

import (
	"slices"

	"github.com/natsfabric/natsfabric/internal/nats/streamcopy"
)

// failedMessages finds the messages of a queue that have used up a consumer's max_deliver. The
// file does not mark them, but they are still in the stream although the consumer's ack floor has
// passed them. A restoring server would take them for handled, and delete them.
//
// It misses a message if max_deliver was removed after the failure, or if another consumer of an
// interest stream still waits for it.
type failedMessages struct {
	stream  *Stream
	limited []streamcopy.Consumer // those with max_deliver

	// deliveries has those of a work queue, by the consumer's name. The server keeps a message for
	// which the consumer's state has such a count.
	deliveries map[string]deliveryCounts
	// dropped counts those of an interest stream. Counts would not help there: the server removes
	// whatever is below all floors when the stream gets a leader. They could also keep handled
	// messages that only a temporary consumer still held, which look the same in the file.
	dropped int
}

// deliveryCounts says how often a consumer has delivered messages, by their stream sequence.
type deliveryCounts map[uint64]int64

func newFailedMessages(s *Stream) *failedMessages {
	f := &failedMessages{stream: s, deliveries: map[string]deliveryCounts{}}
	for _, c := range s.Consumers {
		if s.Config.IsQueue() && c.Config.Int("max_deliver") > 0 {
			f.limited = append(f.limited, c)
			f.deliveries[c.Name] = deliveryCounts{}
		}
	}
	return f
}

func (f *failedMessages) addIfFailed(m streamcopy.Message) {
	hasPassed := func(c streamcopy.Consumer) bool { return m.Seq <= c.AckFloor.Stream && c.Matches(m.Subject) }
	awaits := func(c streamcopy.Consumer) bool { return m.Seq > c.AckFloor.Stream && c.Matches(m.Subject) }
	i := slices.IndexFunc(f.limited, hasPassed)
	if i < 0 {
		return
	}

	switch {
	case f.stream.Config.Text("retention") == "workqueue": // each subject has one consumer at most
		c := f.limited[i]
		f.deliveries[c.Name][m.Seq] = c.Config.Int("max_deliver")
	case !slices.ContainsFunc(f.stream.Consumers, awaits):
		f.dropped++
	}
}
