package fabric_test

import (
	"errors"
	"fmt"
	"reflect"
	"strconv"
	"testing"
	"time"

	"github.com/nats-io/nats.go"

	"github.com/natsfabric/natsfabric/fabric"
	"github.com/natsfabric/natsfabric/internal/natstest"
	"github.com/natsfabric/natsfabric/internal/protocol/wire"
)

// TestHeadersAreBatchedOnlyForMembers sends bursts with headers. Those to a member share publishes.
// Whoever may be a plain NATS client gets one publish for each message, with a NATS header.
func TestHeadersAreBatchedOnlyForMembers(t *testing.T) {
	natstest.Medium(t)
	const burst = 100
	for _, tc := range []struct {
		name    string
		to      fabric.PID
		topic   string
		subject string
		noBatch bool
		batched bool
	}{
		{name: "member", to: "b", subject: "fab.c.production.u.b.a", batched: true},
		{name: "NoBatch", to: "b", subject: "fab.c.production.u.b.a", noBatch: true},
		{name: "plain client with a PID", to: "plain", subject: "fab.c.production.u.plain.a"},
		{name: "plain subject", to: fabric.External, topic: "orders", subject: "orders"},
		{name: "broadcast", to: fabric.Everyone, subject: "fab.c.production.b.a"},
		{name: "topic", topic: "news", subject: "fab.c.production.g.news.a"},
	} {
		natstest.RunBubble(t, tc.name, func(t *testing.T, s *natstest.Server) {
			b := join(t, s, "b")
			a := join(t, s, "a", func(c *fabric.Config) { c.NoBatch = tc.noBatch })
			plain := s.Connect()
			publishes := natstest.Must(plain.SubscribeSync(tc.subject))(t)
			natstest.Flush(t, plain)

			header := nats.Header{} // reused, so the node must copy it
			for i := range burst {
				header.Set("N", strconv.Itoa(i))
				mustSendMsg(t, t.Context(), a, &fabric.Message{To: tc.to, Topic: tc.topic, Mode: fabric.Fast, Header: header, Data: []byte("x")})
			}
			time.Sleep(time.Second)

			if n, _, _ := publishes.Pending(); tc.batched != (n < burst) {
				t.Fatalf("%d messages take %d publishes, want batches: %v", burst, n, tc.batched)
			}
			for i := range burst {
				var got string
				if tc.batched {
					m := receiveMail(t, b)
					got = fmt.Sprint(m.Header, m.Data)
				} else {
					m := natstest.Must(publishes.NextMsg(time.Second))(t)
					got = fmt.Sprint(m.Header, m.Data)
				}
				if want := fmt.Sprint(nats.Header{"N": {strconv.Itoa(i)}}, []byte("x")); got != want {
					t.Fatalf("message %d is %s, want %s", i, got, want)
				}
			}
		})
	}
}

// TestHeaderDoesNotDependOnBatching: a header arrives in a burst as it does alone.
func TestHeaderDoesNotDependOnBatching(t *testing.T) {
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		b := join(t, s, "b")
		a := join(t, s, "a")
		for _, values := range [][]string{nil, {""}, {"v", "v"}, {" v"}, {"v\t"}, {"a\r\nb"}, {"\nv"}, {"\x00\v"}} {
			m := &fabric.Message{To: "b", Header: nats.Header{"K": values}}
			time.Sleep(time.Millisecond) // so that the first message is not part of a burst
			const burst = 10
			for range burst {
				mustSendMsg(t, t.Context(), a, m)
			}

			alone := receiveMail(t, b).Header
			for range burst - 1 {
				if got := receiveMail(t, b).Header; !reflect.DeepEqual(got, alone) {
					t.Errorf("%q arrives in a burst as %q, want %q", values, got, alone)
				}
			}
		}
	})
}

// TestServerHeadersNeverJoinABatch: the server would not see them there.
func TestServerHeadersNeverJoinABatch(t *testing.T) {
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		join(t, s, "b")
		a := join(t, s, "a")
		for _, key := range []string{"Nats-Trace-Dest", "Nats-Trace-Only", "Nats-Msg-Id", "nats-ttl"} {
			mustSend(t, t.Context(), a, "b", nil)
			mustSend(t, t.Context(), a, "b", nil)
			err := a.SendMsg(t.Context(), &fabric.Message{To: "b", Header: nats.Header{key: {"1"}}})
			if _, ok := errors.AsType[*fabric.NameError](err); !ok {
				t.Errorf("SendMsg with %s in a burst = %v, want a NameError", key, err)
			}
		}
	})
}

// TestStoredBatchWithoutHeaderValues: 0.9.0 stored batches with a header that has no values, and
// made one dead letter of each. The messages of both are handled.
func TestStoredBatchWithoutHeaderValues(t *testing.T) {
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		b := join(t, s, "b", mailbox)
		js := natstest.JetStream(t, s.Connect())
		const hasHeader, noValues = 1, 0
		batch := []byte{'s', hasHeader, 0, 1, noValues, 1, 'x', 's', 0, 0, 2, 1, 'y'}
		const id = "a.gn0NcE5.1-sEcReT0123"

		stored := &nats.Msg{Subject: "fab.c.production.d.b.a", Header: nats.Header{wire.HeaderID: {id}}, Data: batch}
		natstest.Must(js.PublishMsg(t.Context(), stored))(t)
		expectMail(t, b, "x", "y")

		dead := &nats.Msg{Subject: "fab.c.production.dead.a.b", Data: batch, Header: nats.Header{
			"Fab-Id": {id}, "Fab-Subject": {stored.Subject}, "Fab-Reason": {"its frame is damaged"}, "Fab-Attempts": {"1"},
		}}
		seq := natstest.Must(js.PublishMsg(t.Context(), dead))(t).Sequence
		natstest.Check(t, b.RetryDeadLetter(t.Context(), natstest.Must(b.DeadLetter(t.Context(), seq))(t)))
		expectMail(t, b, "x", "y")
	})
}
