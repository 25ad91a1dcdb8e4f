package consume

import (
	"context"
	"encoding/json"
	"errors"
	"log/slog"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"github.com/natsfabric/natsfabric/internal/natstest"
)

// failWhile returns a handler that fails for key "0" while failing is set, and otherwise calls next.
func failWhile(failing *atomic.Bool, next Handler) Handler {
	return func(ctx context.Context, m *Message) error {
		if m.Key == "0" && failing.Load() {
			return errors.New("the database is down")
		}
		return next(ctx, m)
	}
}

// answerNotFound answers every request for a message with "no message found", until stop is called.
func (b *fixture) answerNotFound() (stop func()) {
	return b.s.Intercept("$JS.API.STREAM.MSG.GET.ORDERS", func(request []byte) []byte {
		if len(request) == 0 { // all intercepts see all intercepted requests, and this one is for answerInfo
			return nil
		}
		return []byte(`{"error":{"code":404,"err_code":10037,"description":"no message found"}}`)
	})
}

// answerInfo answers every STREAM.INFO with info, as a server that is cut off from its two peers would, until stop is called.
func (b *fixture) answerInfo(info jetstream.StreamInfo, leader string) (stop func()) {
	cutOff := time.Now()
	return b.s.Intercept("$JS.API.STREAM.INFO."+info.Config.Name, func(request []byte) []byte {
		if len(request) > 0 {
			return nil
		}
		stale := info
		stale.Config.Replicas = 3
		stale.Cluster = &jetstream.ClusterInfo{Leader: leader, Replicas: []*jetstream.PeerInfo{
			{Name: "s2", Current: true, Active: time.Since(cutOff) + 1}, {Name: "s3", Current: true, Active: time.Since(cutOff) + 1},
		}}
		data, _ := json.Marshal(stale)
		return data
	})
}

// A server says "no message found" if it cannot read a message, or if it is a deposed leader that lacks the message.
// Neither makes the member pass over the message.
func TestNotFoundIsNotDeleted(t *testing.T) {
	natstest.Medium(t)
	for _, deposed := range []bool{false, true} {
		withFixture(t, func(t *testing.T, b *fixture) {
			var failing atomic.Bool
			failing.Store(true)
			a := b.join("a", Config{Buffer: 4 * messageOverhead}, failWhile(&failing, b.record))
			b.publish(1, 1)
			old := *natstest.Stream(t, b.js, "ORDERS").CachedInfo()
			time.Sleep(time.Second)
			b.publish(3*minQueuedSeqs, 1) // the member must scan for most of these
			time.Sleep(time.Second)
			stops := []func(){b.answerNotFound()}
			if deposed {
				stops = append(stops, b.answerInfo(old, "s1"))
			}
			failing.Store(false)
			time.Sleep(15 * time.Second)
			for _, stop := range stops {
				stop()
			}
			b.await(b.sent)
			if got := a.Stats().Lost; got != 0 {
				t.Errorf("deposed=%t: Lost = %d, want 0", deposed, got)
			}
		})
	}
}

// A follower without a leader, and a deposed leader, report an old end of the stream. That moves no cursor back, neither
// when a reader restarts nor when a partition moves.
func TestStaleStreamInfo(t *testing.T) {
	natstest.Long(t)
	for _, leader := range []string{"", "s1"} {
		withFixture(t, func(t *testing.T, b *fixture) {
			a := b.join("a", Config{}, nil)
			b.publish(10, 30)
			old := *natstest.Stream(t, b.js, "ORDERS").CachedInfo()
			b.publish(50, 30)
			b.await(60)
			next := b.member("b", Config{})
			stop := b.answerInfo(old, leader)
			ctx, cancel := context.WithCancel(t.Context())
			done := natstest.Go(func() error { return next.Handle(ctx, b.record) })
			a.link.Kill()
			time.Sleep(15 * time.Second)
			stop()
			b.publish(30, 30)
			b.await(90)
			cancel()
			<-done
			b.noRepeats()
		})
	}
}

// A key passes over its messages that really are deleted, also at the end of the stream.
func TestDeletedMessagesArePassedOver(t *testing.T) {
	withFixture(t, func(t *testing.T, b *fixture) {
		var failing atomic.Bool
		failing.Store(true)
		a := b.join("a", Config{Buffer: 4 * messageOverhead}, failWhile(&failing, b.record))
		b.publish(1, 1)
		time.Sleep(time.Second)
		b.publish(19, 1)
		time.Sleep(10 * time.Second)
		for _, seq := range []uint64{1, 3, 4, 19, 20} {
			natstest.Check(t, natstest.Stream(t, b.js, "ORDERS").DeleteMsg(t.Context(), seq))
		}
		failing.Store(false)
		b.await(15)
		time.Sleep(5 * time.Second)
		if lag := b.lag(a); lag.Behind != 0 {
			t.Errorf("lag = %+v, want that nothing is behind", lag)
		}
	})
}

// A leaf node closes its connection to the hub if a reply exceeds max_payload, and base64 makes a message a third larger.
// No reply is that large when a message is read again, skipped or retried, or is the newest one at a restart.
func TestRepliesFitMaxPayload(t *testing.T) {
	natstest.Medium(t)
	withFixture(t, func(t *testing.T, b *fixture) {
		spy := b.s.Connect()
		natstest.Subscribe(t, spy, ">", func(m *nats.Msg) {
			if len(m.Data) > int(spy.MaxPayload()) {
				t.Errorf("a reply has %d bytes, and max_payload is %d", len(m.Data), spy.MaxPayload())
			}
		})
		var failing atomic.Bool
		failing.Store(true)
		var handled atomic.Int32
		h := failWhile(&failing, func(_ context.Context, m *Message) error {
			if len(m.Data) == 800_000 && m.Header.Get("Tenant") == "ada" {
				handled.Add(1)
			}
			return nil
		})
		for range 2 {
			m := &nats.Msg{Subject: "orders.0.new", Header: nats.Header{"Tenant": {"ada"}}, Data: make([]byte, 800_000)}
			natstest.Must(b.js.PublishMsg(t.Context(), m))(t)
		}
		a := b.join("a", Config{}, h)
		time.Sleep(4 * time.Second)
		a.stop()
		a = b.join("a", Config{}, h)
		natstest.Check(t, SkipMessage(natstest.Within(t, time.Minute), a.node, Config{Group: "g"}, 1))
		failing.Store(false)
		natstest.Check(t, RetryMessage(natstest.Within(t, time.Minute), a.node, Config{Group: "g"}, 1))
		natstest.Eventually(t, "both messages to be handled", func() bool { return handled.Load() == 2 })
	})
}

// The server may turn a start time into the sequence of a deleted message. The group begins at the next one.
func TestStartTimeAtDeletedMessage(t *testing.T) {
	withFixture(t, func(t *testing.T, b *fixture) {
		natstest.DeleteStream(t, b.js, "ORDERS")
		natstest.CreateStream(t, b.js, jetstream.StreamConfig{Name: "ORDERS", Subjects: []string{"orders.>"}, MaxMsgsPerSubject: 1})
		b.send("old")
		time.Sleep(time.Second)
		at := time.Now()
		for i := range 12 { // these fill more than one block of the server's store
			natstest.Must(b.js.Publish(t.Context(), "orders."+string(rune('a'+i%2)), make([]byte, 500_000)))(t)
		}
		a := b.join("a", Config{Start: Start{At: at}}, func(context.Context, *Message) error { return nil })
		time.Sleep(3 * time.Second)
		if got, want := a.Stats(), (Stats{Handled: 2}); got != want {
			t.Errorf("Stats = %+v, want %+v", got, want)
		}
	})
}

// Sequences that a stream never had are not lost, and neither are those that were missing from its
// front before the group began.
func TestLostCountsOnlyRealMessages(t *testing.T) {
	natstest.Medium(t)
	for name, prepare := range map[string]func(b *fixture){
		"first_seq": func(b *fixture) {
			a := b.join("early", Config{}, nil) // so that the group is older than the stream
			a.stop()
			natstest.DeleteStream(b.t, b.js, "ORDERS")
			natstest.CreateStream(b.t, b.js, jetstream.StreamConfig{Name: "ORDERS", Subjects: []string{"orders.>"}, FirstSeq: 1000})
			b.publish(5, 1)
		},
		"filtered mirror": func(b *fixture) {
			natstest.DeleteStream(b.t, b.js, "ORDERS")
			natstest.CreateStream(b.t, b.js, jetstream.StreamConfig{Name: "ALL", Subjects: []string{"orders.>"}})
			natstest.CreateStream(b.t, b.js, jetstream.StreamConfig{Name: "ORDERS", Mirror: &jetstream.StreamSource{Name: "ALL", FilterSubject: "orders.1.*"}})
			b.publish(15, 3)
		},
		"purged earlier": func(b *fixture) {
			b.publish(5, 1)
			natstest.Check(b.t, natstest.Stream(b.t, b.js, "ORDERS").Purge(b.t.Context()))
			b.publish(5, 1)
		},
	} {
		t.Run(name, func(t *testing.T) {
			withFixture(t, func(t *testing.T, b *fixture) {
				prepare(b)
				a := b.join("a", Config{}, nil)
				b.await(5)
				if got := a.Stats().Lost; got != 0 {
					t.Errorf("Lost = %d, want 0", got)
				}
			})
		})
	}
}

func TestLossIsLogged(t *testing.T) {
	withFixture(t, func(t *testing.T, b *fixture) {
		b.publish(10, 1)
		natstest.Check(t, natstest.Stream(t, b.js, "ORDERS").DeleteMsg(t.Context(), 4))
		logged := make(chan string, 10)
		logger := natstest.OnLog(func(r slog.Record) {
			for attr := range r.Attrs {
				if attr.Key == "lost" && strings.Contains(r.Message, "deleted") {
					logged <- attr.Value.String()
				}
			}
		})
		c := natstest.Must(Join(t.Context(), b.node("a"), Config{Stream: "ORDERS", Group: "g", Logger: logger}))(t)
		c.Handle(natstest.Within(t, 30*time.Second), b.record)
		if len(logged) != 1 || <-logged != "1" {
			t.Error("the log does not have exactly one line that reports one lost message")
		}
	})
}
