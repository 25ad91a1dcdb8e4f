package consume

import (
	"errors"
	"fmt"
	"log/slog"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"github.com/natsfabric/natsfabric/fabric"
	"github.com/natsfabric/natsfabric/internal/nats/jsapi"
	"github.com/natsfabric/natsfabric/internal/natstest"
)

// NATS specifies priority groups only for consumers with explicit acknowledgements. If a new server
// fails this test, readers are no longer protected from the deleted consumers of a returning server.
func TestServerEnforcesAPriorityGroupWithoutAcks(t *testing.T) {
	natstest.Medium(t)
	withFixture(t, func(t *testing.T, b *fixture) {
		b.publish(1, 1)
		cfg := jetstream.ConsumerConfig{Name: "reader", AckPolicy: jetstream.AckNonePolicy}
		own := setPriorityGroup(&cfg)
		natstest.Must(b.js.CreateConsumer(t.Context(), "ORDERS", cfg))(t)

		for _, tt := range []struct {
			name, group string
			want        pullEventKind
		}{
			{name: "another group", group: "other", want: pullOtherConsumer},
			{name: "its own group", group: own, want: pullDelivery},
		} {
			request := fmt.Appendf(nil, `{"batch":1,"group":%q}`, tt.group)
			reply := natstest.Must(b.js.Conn().Request("$JS.API.CONSUMER.MSG.NEXT.ORDERS.reader", request, time.Minute))(t)
			if got := newPullEvent(reply); got.kind != tt.want {
				t.Errorf("a pull for %s gets the event %+v, want the kind %d", tt.name, got, tt.want)
			}
		}
	})
}

// A restarted server of a cluster runs the consumers that it had, from their start, until it learns
// that they were deleted. Meanwhile they get the pull requests for a successor of the same name.
func TestPullRejectsAnEarlierConsumerOfItsName(t *testing.T) {
	for _, tt := range []struct {
		name         string
		readerStart  uint64 // the earlier consumer starts at message 2
		withoutGroup bool
		want         error
	}{
		{name: "it starts later", readerStart: 1, want: errNoHeartbeat},
		{name: "it starts earlier and has no priority group", readerStart: 3, withoutGroup: true, want: errConsumerGone},
	} {
		natstest.RunBubble(t, tt.name, func(t *testing.T, s *natstest.Server) {
			b := newFixture(t, s)
			ctx := natstest.Within(t, time.Minute)
			b.publish(3, 1)
			client := streamClient{node: b.node("a"), js: b.js, name: "ORDERS"}
			earlier := natstest.Must(client.openConsumer(ctx, jetstream.ConsumerConfig{OptStartSeq: 2}, false))(t)
			earlier.close(ctx)
			reader := natstest.Must(client.openConsumer(ctx, jetstream.ConsumerConfig{OptStartSeq: tt.readerStart}, false))(t)
			defer reader.close(ctx)

			// The earlier consumer takes the place of the reader's.
			cfg := earlier.info.Config
			if tt.withoutGroup {
				cfg.PriorityPolicy = jetstream.PriorityPolicyNone
				cfg.PriorityGroups = nil
			}
			natstest.Check(t, b.js.DeleteConsumer(ctx, "ORDERS", cfg.Name))
			natstest.Must(b.js.CreateConsumer(ctx, "ORDERS", cfg))(t)

			err := reader.pull(ctx, 2, func(m *Message, _ uint64) bool {
				t.Errorf("a reader from message %d on gets message %d, want none", tt.readerStart, m.Sequence)
				return false
			})
			if !errors.Is(err, tt.want) {
				t.Errorf("pull = %v, want %v", err, tt.want)
			}
		})
	}
}

// nodeCountingWarnings returns a node, and the number of its warnings about priority groups.
func (b *fixture) nodeCountingWarnings() (*fabric.Node, *atomic.Int32) {
	b.t.Helper()
	var warnings atomic.Int32
	logger := natstest.OnLog(func(r slog.Record) {
		if r.Level == slog.LevelWarn && strings.Contains(r.Message, "priority group") {
			warnings.Add(1)
		}
	})
	cfg := fabric.Config{Cluster: "c", PID: "a", NATS: b.s.Link().Options(), Logger: logger}
	node := natstest.Must(fabric.Join(b.t.Context(), cfg))(b.t)
	b.t.Cleanup(func() { node.Leave(natstest.Within(b.t, time.Minute)) })
	return node, &warnings
}

// refusePriorityGroups returns a client whose server refuses consumers with a priority group.
func (b *fixture) refusePriorityGroups(code jetstream.ErrorCode) jetstream.JetStream {
	b.t.Helper()
	b.s.RelayAPI(func(m *nats.Msg) bool {
		refused := strings.Contains(string(m.Data), `"priority_groups"`)
		if refused {
			m.Respond(fmt.Appendf(nil, `{"error":{"code":400,"err_code":%d,"description":"refused"}}`, code))
		}
		return refused
	})
	return natstest.Must(jetstream.NewWithDomain(b.s.Connect(), natstest.RelayDomain))(b.t)
}

func TestReaderDoesWithoutARefusedPriorityGroup(t *testing.T) {
	natstest.Medium(t)
	withFixture(t, func(t *testing.T, b *fixture) {
		const futureCode = 10999
		node, warnings := b.nodeCountingWarnings()
		js := b.refusePriorityGroups(futureCode)
		b.publish(1, 1)

		for i := range 3 {
			client := streamClient{node: node, js: js, name: "ORDERS"}
			m, _, err := newLookup(client, 2, false).headerFrom(t.Context(), 1)
			if m == nil {
				t.Errorf("consumer %d delivers nothing, with the error %v; want message 1", i, err)
			}
		}
		if got := warnings.Load(); got != 1 {
			t.Errorf("three consumers cause %d warnings, want 1", got)
		}
	})
}

func TestOtherRefusalsAreReturnedWithoutAWarning(t *testing.T) {
	natstest.Medium(t)
	const needsExplicitAck = 10084
	for _, tt := range []struct {
		name      string
		retention jetstream.RetentionPolicy
		code      jetstream.ErrorCode // of the refusal of a consumer with a group
	}{
		{name: "a work queue refuses the retry too", retention: jetstream.WorkQueuePolicy, code: needsExplicitAck},
		{name: "no server is available at first", code: jsapi.NoPeers},
		{name: "the limit of consumers is reached at first", code: jetstream.JSErrCodeMaximumConsumersLimit},
	} {
		natstest.RunBubble(t, tt.name, func(t *testing.T, s *natstest.Server) {
			b := newFixture(t, s)
			natstest.CreateStream(t, b.js, jetstream.StreamConfig{Name: "JOBS", Retention: tt.retention})
			node, warnings := b.nodeCountingWarnings()
			client := streamClient{node: node, js: b.refusePriorityGroups(tt.code), name: "JOBS"}

			_, err := client.openConsumer(t.Context(), jetstream.ConsumerConfig{OptStartSeq: 1}, false)
			if !jsapi.HasCode(err, tt.code) {
				t.Errorf("openConsumer = %v, want the code %d", err, tt.code)
			}
			if got := warnings.Load(); got != 0 {
				t.Errorf("got %d warnings, want none", got)
			}
		})
	}
}
