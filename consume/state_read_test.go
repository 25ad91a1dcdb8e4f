package consume

import (
	"context"
	"testing"

	"github.com/nats-io/nats.go/jetstream"

	"github.com/natsfabric/natsfabric/internal/natstest"
)

// A consumerRecorder is a client that records the filters of each consumer that it creates.
type consumerRecorder struct {
	jetstream.JetStream
	filters [][]string
}

func (r *consumerRecorder) CreateConsumer(ctx context.Context, stream string, cfg jetstream.ConsumerConfig) (jetstream.Consumer, error) {
	r.filters = append(r.filters, cfg.FilterSubjects)
	return r.JetStream.CreateConsumer(ctx, stream, cfg)
}

// For a consumer with several filters, nats-server searches all keys of a block for each message.
// The server has no counter for that work, so the test counts the filters. Without any filter, the
// server would deliver the outputs too.
func TestListStatesReadsOnlyStatesThroughOneFilter(t *testing.T) {
	natstest.Medium(t)
	withStates(t, func(t *testing.T, d *deployment) {
		const keys, outputs = 3, 100
		a := d.startWithState("a", Config{Output: d.stateOutput()}, countOrder)
		d.publish(keys, keys)
		a.awaitTotals(t, keys, 1)
		for range outputs {
			natstest.Must(d.js.Publish(t.Context(), "bills.of.ada", nil))(t)
		}

		client := &consumerRecorder{JetStream: d.js}
		before := client.Conn().Stats().InMsgs
		states := natstest.Must(ListStates[total](t.Context(), a.process.node, Config{Group: "g", JetStream: client}))(t)
		received := client.Conn().Stats().InMsgs - before

		if len(states) != keys {
			t.Errorf("ListStates = %v, want %d states", states, keys)
		}
		if len(client.filters) != 1 || len(client.filters[0]) != 1 {
			t.Errorf("the consumers have the filters %q, want one consumer with one filter", client.filters)
		}
		if received >= outputs {
			t.Errorf("ListStates has received %d messages, want fewer than the %d outputs", received, outputs)
		}
	})
}
