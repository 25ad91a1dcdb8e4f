package status

import (
	"testing"

	"github.com/nats-io/nats.go/jetstream"

	"github.com/natsfabric/natsfabric/internal/coordination/record/consumerecord"
)

// The last member left after it had read a message, and before it had handled it.
func TestBacklogInOnePartitionIsNotRoundedAway(t *testing.T) {
	var p storedProgress
	p.Start = consumerecord.Start{Stream: "ORDERS", Partitions: 64}
	for range p.Start.Partitions {
		p.Cursors = append(p.Cursors, consumerecord.Cursor{Stream: "ORDERS", Seq: 2})
	}
	info := &jetstream.StreamInfo{State: jetstream.StreamState{Msgs: 2, FirstSeq: 1, LastSeq: 2}}

	for _, c := range []struct{ position, want uint64 }{{2, 0}, {1, 1}} {
		p.Cursors[60].Seq = c.position
		var s Stream
		s.setBacklog(&p, info, nil)
		if s.Behind != c.want {
			t.Errorf("with one cursor at %d, the backlog is %d, want %d", c.position, s.Behind, c.want)
		}
	}
}
