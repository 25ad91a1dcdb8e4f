package contract

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"github.com/natsfabric/natsfabric/consume"
	"github.com/natsfabric/natsfabric/election"
	"github.com/natsfabric/natsfabric/internal/natstest"
	"github.com/natsfabric/natsfabric/internal/protocol/streamrecord"
)

// The stream OUT gets a leader's fence, and the progress of a group and of its reset. A second group
// consumes it, and must see only the two messages of the program.
func TestOwnRecordsReachNoHandler(t *testing.T) {
	natstest.Gate(t)
	for name, tt := range map[string]struct {
		atLeastOnce, partitioned bool
		unmarked                 bool // the records are stored as release 0.9.0 stores them
	}{
		"atomic":              {},
		"partitioned":         {partitioned: true},
		"unmarked":            {unmarked: true},
		"unmarked one by one": {unmarked: true, atLeastOnce: true},
	} {
		natstest.RunBubble(t, name, func(t *testing.T, s *natstest.Server) {
			c := &outageCell{t: t, server: s}
			c.a = natstest.Must(c.join(t.Context(), c.config("a", s.Link())))(t)
			js := c.stream()
			out := natstest.CreateStream(t, js, jetstream.StreamConfig{
				Name: "OUT", Subjects: []string{"out.>"}, AllowAtomicPublish: !tt.atLeastOnce, AllowRollup: true,
			})
			storeOwnRecords(c, js, tt.atLeastOnce)

			cfg := consume.Config{Stream: "OUT", Group: "reader", KeyToken: 3}
			if tt.unmarked {
				cfg.Stream = copyWithoutMarks(t, js, out)
			}
			if tt.partitioned {
				cfg.PartitionToken, cfg.Partitions = 2, 4
			}
			var mu sync.Mutex
			var got []string
			reader := natstest.Must(consume.Join(t.Context(), c.a, cfg))(t)
			reader.Handle(natstest.Within(t, 15*time.Second), func(_ context.Context, m *consume.Message) error {
				mu.Lock()
				defer mu.Unlock()
				got = append(got, m.Key)
				return nil
			})

			slices.Sort(got)
			if want := []string{"group", "leader"}; !slices.Equal(got, want) {
				t.Errorf("the handler got the keys %q, want %q", got, want)
			}
			if stats := reader.Stats(); stats.Handled != 2 || stats.InvalidPartition != 0 {
				t.Errorf("got %+v, want two handled messages and no bad one", stats)
			}
			if lag := natstest.Must(consume.ReadLag(t.Context(), c.a, cfg))(t); lag.Behind != 0 {
				t.Errorf("got the lag %+v, want none", lag)
			}

			// No member can be stuck on a record, so the request to skip one is refused.
			if !tt.unmarked && !tt.partitioned {
				fence := natstest.Must(out.GetLastMsgForSubject(t.Context(), "out.fence"))(t)
				err := consume.SkipMessage(natstest.Within(t, time.Second), c.a, cfg, fence.Sequence)
				if !errors.Is(err, consume.ErrNoMessage) {
					t.Errorf("SkipMessage of the fence = %v, want ErrNoMessage", err)
				}
			}
		})
	}
}

// storeOwnRecords makes a group and a leader publish one message each to the stream OUT. Both
// messages have the content of a fence.
func storeOwnRecords(c *outageCell, js jetstream.JetStream, atLeastOnce bool) {
	t, cfg := c.t, outageConsumer
	data := natstest.Must(json.Marshal(streamrecord.Fence{Election: "work", PID: "a", Term: 1, Token: 1, Nonce: "n"}))(t)

	cfg.Output = consume.Output{Stream: "OUT", Progress: "out.progress", AtLeastOnce: atLeastOnce}
	natstest.Must(consume.Join(t.Context(), c.a, cfg))(t).Handle(natstest.Within(t, 3*time.Second), func(_ context.Context, m *consume.Message) error {
		m.Publish("out.1.group", data)
		return nil
	})
	publisher := natstest.Must(election.FenceStream(t.Context(), js, c.term(), "OUT", "out.fence"))(t)
	natstest.Must(publisher.Publish(t.Context(), "out.2.leader", data))(t)

	natstest.Must(js.Publish(t.Context(), "work.bob", nil))(t)
	cfg.Start = consume.Start{New: true}
	natstest.Must(consume.ResetGroup(t.Context(), c.a, cfg))(t)
}

// copyWithoutMarks replaces the stream by one with the same messages and guards, but without the
// header that marks a record. It returns the new stream's name.
func copyWithoutMarks(t *testing.T, js jetstream.JetStream, stream jetstream.Stream) string {
	var stored []*jetstream.RawStreamMsg
	state := natstest.Must(stream.Info(t.Context()))(t).State
	for seq := state.FirstSeq; seq <= state.LastSeq; seq++ {
		if m, err := stream.GetMsg(t.Context(), seq); err == nil { // a rollup has removed the others
			stored = append(stored, m)
		}
	}
	natstest.DeleteStream(t, js, "OUT")
	old := natstest.CreateStream(t, js, jetstream.StreamConfig{Name: "OLD", Subjects: []string{"out.>"}})

	for _, m := range stored {
		guard, guardSubject := m.Header.Get(jetstream.ExpectedLastSubjSeqHeader), m.Header.Get(jetstream.ExpectedLastSubjSeqSubjHeader)
		var opts []jetstream.PublishOpt
		var seq uint64
		if last, err := old.GetLastMsgForSubject(t.Context(), cmp.Or(guardSubject, m.Subject)); err == nil {
			seq = last.Sequence
		}
		if guardSubject != "" {
			opts = append(opts, jetstream.WithExpectLastSequenceForSubject(seq, guardSubject))
		} else if guard != "" {
			opts = append(opts, jetstream.WithExpectLastSequencePerSubject(seq))
		}
		natstest.Must(js.PublishMsg(t.Context(), &nats.Msg{Subject: m.Subject, Data: m.Data}, opts...))(t)
	}
	return "OLD"
}
