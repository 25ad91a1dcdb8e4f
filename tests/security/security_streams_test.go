package security

import (
	"context"
	"errors"
	"fmt"
	"sync/atomic"
	"testing"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"github.com/natsfabric/natsfabric/consume"
	"github.com/natsfabric/natsfabric/election"
	"github.com/natsfabric/natsfabric/fabric"
	"github.com/natsfabric/natsfabric/internal/natstest"
	"github.com/natsfabric/natsfabric/internal/natstest/nodetest"
	"github.com/natsfabric/natsfabric/internal/ops/permission"
	"github.com/natsfabric/natsfabric/internal/protocol/wire"
)

// newSecuredFabricWithOrders returns a fabric in the shared layout with the stream ORDERS, and a client of
// the stream's owner. mallory and o1 may use the stream.
func newSecuredFabricWithOrders(t *testing.T) (*nodetest.SecuredFabric, jetstream.JetStream) {
	orders := fabric.Scope{Streams: []string{"ORDERS"}, Subjects: []string{"orders.>"}}
	r, js := newSecuredFabricWithStreams(t, permission.Shared, map[fabric.PID]fabric.Scope{"mallory": orders, "o1": orders})
	natstest.CreateStream(t, js, jetstream.StreamConfig{Name: "ORDERS", Subjects: []string{"orders.>"}, AllowDirect: true})
	return r, js
}

// TestStreamPermissions: who may read a stream has no direct reads of it, and no way to another's consumers.
func TestStreamPermissions(t *testing.T) {
	t.Parallel()
	r, js := newSecuredFabricWithOrders(t)
	natstest.Must(js.CreateConsumer(t.Context(), "ORDERS", jetstream.ConsumerConfig{Durable: "invoicing"}))(t)
	for _, pid := range []fabric.PID{"mallory", "o1"} {
		a, own := newAttacker(r, pid), wire.ConsumersOf("t", "production", string(pid)).Counter(0)
		refused := []string{"DIRECT.GET.ORDERS", "DIRECT.GET.ORDERS.orders.a", "CONSUMER.CREATE.ORDERS"}
		for _, verb := range []string{"CREATE", "DELETE", "MSG.NEXT"} {
			for _, name := range []string{"invoicing", wire.ConsumersOf("t", "production", "m1").Reader(0)} {
				refused = append(refused, "CONSUMER."+verb+".ORDERS."+name)
			}
		}
		for _, subject := range refused {
			if a.mayPublish(a.ctl, nats.NewMsg("$JS.API."+subject)) {
				t.Errorf("%s may publish to %s", pid, subject)
			}
		}
		// The name in the request cannot differ from that in its subject.
		for _, field := range []string{"name", "durable_name"} {
			var answer struct{ Name string }
			a.requestJetStream("API.CONSUMER.CREATE.ORDERS."+own, fmt.Sprintf(`{"stream_name":"ORDERS","config":{%q:"invoicing","ack_policy":"explicit","description":"mine"}}`, field), &answer)
			if c, err := js.Consumer(t.Context(), "ORDERS", "invoicing"); err != nil || c.CachedInfo().Config.Description != "" {
				t.Errorf("%s has changed another's consumer by %s: %v", pid, field, err)
			}
		}
	}
}

// TestCopiedRecordIsTreatedAsForeign: JetStream can be made to store a copy of a message as the record of an election. The copy says
// that the election is free. No process may act on it.
func TestCopiedRecordIsTreatedAsForeign(t *testing.T) {
	t.Parallel()
	const record = "$KV.fab_t_production.c.e.billing"
	r, js := newSecuredFabricWithOrders(t)
	c1, mallory, eye := r.Join("c1"), newAttacker(r, "mallory"), newAttacker(r, "o1")
	natstest.Check(t, nodetest.Campaign(t, nodetest.BillingElection(c1)).Resign(t.Context()))
	released := bucketRecords(r)["c.e.billing"]
	stored := func(name, subject string) (m *jetstream.RawStreamMsg) { // waits until the subject has the copy
		t.Helper()
		nodetest.Until(t, func() (err error) {
			m, err = natstest.Stream(t, js, name).GetLastMsgForSubject(t.Context(), subject)
			return nodetest.ErrorUnless(err == nil && string(m.Data) == released, "%s has no copy at %s: %v", name, subject, err)
		})
		return m
	}
	past := stored("fab_t_production_history", record)
	order := &nats.Msg{Subject: "orders.a", Data: []byte(released), Header: nats.Header{"Fab-Guard": {"0 x"}}}
	natstest.Must(mallory.ctl.RequestMsg(order, nodetest.WaitTimeout))(t)
	bucket := natstest.Must(js.KeyValue(t.Context(), "fab_t_production"))(t)
	reader := "ORDERS." + wire.ConsumersOf("t", "production", "mallory").Reader(0)
	mallory.requestJetStream("API.CONSUMER.CREATE."+reader, `{"stream_name":"ORDERS","config":{"ack_policy":"none"}}`, new(any))
	for _, way := range []struct {
		by            *nats.Conn
		subject, body string
		storedAs      string
	}{
		{eye.ctl, "DIRECT.GET.fab_t_production_history", fmt.Sprintf(`{"seq":%d,"no_hdr":true}`, past.Sequence), record},
		{js.Conn(), "DIRECT.GET.ORDERS.orders.a", "", record}, // the stream's owner may do this
		{js.Conn(), "DIRECT.GET.ORDERS.orders.a", `{"no_hdr":true}`, record},
		{mallory.ctl, "CONSUMER.MSG.NEXT." + reader, "1", "orders.a"}, // what a consumer delivers keeps its subject
	} {
		natstest.Check(t, bucket.Delete(t.Context(), "c.e.billing"))
		natstest.Check(t, way.by.PublishRequest("$JS.API."+way.subject, record, []byte(way.body)))
		stored("KV_fab_t_production", way.storedAs)
		if leader, err := nodetest.BillingElection(c1).Leader(t.Context()); way.storedAs == record && !errors.Is(err, election.ErrForeign) {
			t.Errorf("%s %s: Leader = %v, %v, want ErrForeign", way.subject, way.body, leader, err)
		}
	}
}

// A consumer delivers wherever its owner says, with the subject and the headers of the stored message. No node mistakes that
// for a message, a view or a record.
func TestRedirectedConsumerDeliveries(t *testing.T) {
	t.Parallel()
	r, _ := newSecuredFabricWithOrders(t)
	c1, m1 := newVictim(t, r.Join("c1")), newVictim(t, r.Join("m1"))
	epoch, mallory := nodetest.AwaitView(t, m1.Node, nodetest.HasMembers(2)).Epoch, newAttacker(r, "mallory")
	reader := "ORDERS." + wire.ConsumersOf("t", "production", "mallory").Reader(0)
	mallory.requestJetStream("API.CONSUMER.CREATE."+reader, `{"stream_name":"ORDERS","config":{"ack_policy":"none"}}`, new(any))
	for _, aim := range harmfulReplySubjects {
		for _, subject := range []string{"orders.a", "orders.t.production.u.m1.c1"} {
			order := &nats.Msg{Subject: subject, Data: []byte("{}"), Header: nats.Header{"Fab-Guard": {"0"}, "Nats-Sequence": {"18446744073709551615"}}}
			natstest.Must(mallory.ctl.RequestMsg(order, nodetest.WaitTimeout))(t)
		}
		natstest.Check(t, mallory.ctl.PublishRequest("$JS.API.CONSUMER.MSG.NEXT."+reader, abbreviations.Replace(aim), []byte("2")))
	}
	natstest.Eventually(t, "a delivery to reach m1", func() bool { return m1.Stats().Invalid > 0 })
	awaitStable(t, func() any { return c1.Stats().Invalid + m1.Stats().Invalid })
	for _, v := range []*victim{c1, m1} {
		if got := mallory.sendMarker(v); len(got) > 0 || v.Context().Err() != nil || v.View().Epoch != epoch {
			t.Errorf("%s has received %v, and has the view %v: %v", v.PID(), got, v.View(), v.Context().Err())
		}
	}
}

// With the printed permissions a member consumes a stream, stores outputs and shows how far it is, and
// is refused nothing.
func TestPermissionsConsume(t *testing.T) {
	natstest.Medium(t)
	for _, layout := range permission.Layouts {
		t.Run(string(layout), func(t *testing.T) {
			r, js := newSecuredFabricWithStreams(t, layout, map[fabric.PID]fabric.Scope{"c1": {Streams: []string{"ORDERS", "BILLS"}, Subjects: []string{"bills.>"}}})
			nodetest.MakeStreams(t, js, 1)
			const messages = 200 // too many if each request to the server gets one only
			for i := range messages {
				natstest.Must(js.Publish(t.Context(), fmt.Sprintf("orders.%d.new", i%3), []byte("x")))(t)
			}
			m := r.Join("c1")
			c, err := consume.Join(natstest.Within(t, nodetest.WaitTimeout), m, consume.Config{
				Stream: "ORDERS", Group: "g", KeyToken: 2, SaveEvery: 100 * time.Millisecond,
				Output: consume.Output{Stream: "BILLS", Progress: "bills.progress"},
			})
			natstest.Check(t, err)
			ctx, stop := context.WithTimeout(t.Context(), nodetest.WaitTimeout)
			defer stop()
			go func() {
				for c.Stats().Handled < messages && ctx.Err() == nil {
					time.Sleep(10 * time.Millisecond)
				}
				stop()
			}()
			var postponed atomic.Bool
			if err := c.Handle(ctx, func(_ context.Context, m *consume.Message) error {
				if !postponed.Swap(true) { // the delay outlasts a save, and the message is then read again
					return consume.Postpone(300 * time.Millisecond)
				}
				m.Publish("bills."+m.Key, nil)
				return nil
			}); ctx.Err() != context.Canceled {
				t.Errorf("Handle = %v: %d of %d messages were handled", err, c.Stats().Handled, messages)
			}
			if lag, err := consume.ReadLag(natstest.Within(t, nodetest.WaitTimeout), m, consume.Config{Group: "g"}); err != nil || lag.Behind != 0 {
				t.Errorf("ReadLag = %+v, %v", lag, err)
			}
			reset, err := consume.ResetGroup(natstest.Within(t, nodetest.WaitTimeout), m, consume.Config{Group: "g", Start: consume.Start{At: time.Unix(1, 0)}})
			if err != nil || reset.Repeated != messages {
				t.Errorf("ResetGroup = %+v, %v, want %d repeated messages", reset, err, messages)
			}
			nodetest.CheckNoViolations(t, r.Server)
		})
	}
}

// The printed permissions also let a member read with filters, and skip a message. A single filter is
// the special case, because nats.go can append it to the subject of the request.
func TestPermissionsConsumePartitioned(t *testing.T) {
	t.Parallel()
	r, js := newSecuredFabricWithStreams(t, permission.Shared, map[fabric.PID]fabric.Scope{"c1": {Streams: []string{"ORDERS"}}})
	natstest.CreateStream(t, js, jetstream.StreamConfig{Name: "ORDERS", Subjects: []string{"orders.*"}, SubjectTransform: &jetstream.SubjectTransformConfig{
		Source: "orders.*", Destination: "orders.{{partition(4,1)}}.{{wildcard(1)}}",
	}})
	for i := range 20 {
		natstest.Must(js.Publish(t.Context(), fmt.Sprint("orders.", i), nil))(t)
	}
	m := r.Join("c1")
	c := natstest.Must(consume.Join(natstest.Within(t, nodetest.WaitTimeout), m, consume.Config{
		Stream: "ORDERS", Group: "g", PartitionToken: 2, KeyToken: 3, Subjects: []string{"orders.*.*"}, SaveEvery: 100 * time.Millisecond,
	}))(t)
	ctx, stop := context.WithCancel(t.Context())
	done := natstest.Go(func() error {
		return c.Handle(ctx, func(_ context.Context, m *consume.Message) error { return nodetest.ErrorUnless(m.Sequence != 1, "no") })
	})
	nodetest.Until(t, func() error {
		lag, err := consume.ReadLag(ctx, m, consume.Config{Group: "g"})
		return nodetest.ErrorUnless(err == nil && lag.Behind == 1, "ReadLag = %+v, %v", lag, err)
	})
	natstest.Check(t, consume.SkipMessage(natstest.Within(t, nodetest.WaitTimeout), m, consume.Config{Group: "g"}, 1))
	stop()
	<-done
	nodetest.CheckNoViolations(t, r.Server)
}
