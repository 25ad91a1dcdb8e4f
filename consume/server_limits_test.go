package consume

import (
	"context"
	"testing"
	"time"

	"github.com/nats-io/nats-server/v2/server"
	"github.com/nats-io/nats.go/jetstream"

	"github.com/natsfabric/natsfabric/internal/natstest"
)

// A server and a stream can limit what consumers ask for. Members go by these limits, and so does ReadLag.
func TestReadWithinLimits(t *testing.T) {
	natstest.Slow(t)
	s := natstest.Start(t, func(o *server.Options) { o.JetStreamLimits = server.JSLimitOpts{MaxRequestBatch: 100} })
	b := newFixture(t, s)
	natstest.UpdateStream(t, b.js, jetstream.StreamConfig{
		Name: "ORDERS", Subjects: []string{"orders.>"}, ConsumerLimits: jetstream.StreamConsumerLimits{InactiveThreshold: 10 * time.Second},
	})
	b.publish(300, 7)
	a := b.join("a", Config{}, nil)
	b.await(300)
	a.stop()
	b.publish(200, 7)
	lag, err := ReadLag(natstest.Within(t, time.Minute), b.node("b"), Config{Group: "g"})
	if err != nil || lag.Behind != 200 {
		t.Errorf("ReadLag = %+v, %v, want 200 behind", lag, err)
	}
}

// A server can limit how many messages it stores at once. Outputs are stored in smaller batches then. A handler that
// publishes more at once fails.
func TestOutputWithinLimits(t *testing.T) {
	natstest.Slow(t)
	s := natstest.Start(t, func(o *server.Options) { o.JetStreamLimits = server.JSLimitOpts{MaxBatchSize: 20} })
	b := newFixture(t, s)
	b.publish(500, 50)
	a := b.join("a", Config{Output: b.bills(nil), Attempts: 1}, func(_ context.Context, m *Message) error {
		m.Publish("bills.of."+m.Key, m.Data)
		for range 50 {
			if m.Key == "7" {
				m.Publish("bills.many", nil)
			}
		}
		return nil
	})
	b.checkBills(490)
	if got := a.Stats().Skipped; got < 10 { // a partition that finds the limit late repeats its skips
		t.Errorf("%d messages were skipped, want the 10 with too many outputs", got)
	}
	a.stop()
}

// The server's limit for batches falls after a handler has published more than that. The handler fails until the limit
// rises again.
func TestHandlerFailsWhileBatchLimitIsTooLow(t *testing.T) {
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		allow := func(most int) {
			s.Stop()
			s.Tune(func(o *server.Options) { o.JetStreamLimits.MaxBatchSize = most })
			s.Start()
		}
		allow(20)
		b := newFixture(t, s)
		a := b.join("a", Config{Output: b.bills(nil)}, func(_ context.Context, m *Message) error {
			m.Publish("bills.of."+m.Key, m.Data)
			for range 29 {
				m.Publish("bills.many", nil)
			}
			return nil
		})
		b.publish(1, 1)
		for a.Stats().Handled == 0 {
			time.Sleep(time.Millisecond) // much less than commitDelay
		}
		a.mu.Lock()
		a.output.maxBatchMsgs = 20 // as if the server had refused another batch just now
		a.mu.Unlock()
		time.Sleep(DefaultMaxBackoff)
		if got := a.Stats(); got.Failures == 0 || a.uncommitted() > 0 {
			t.Errorf("%+v with %d outputs that wait, want failures", got, a.uncommitted())
		}
		allow(0)
		time.Sleep(2 * DefaultMaxBackoff)
		if n := a.uncommitted(); n > 0 {
			t.Errorf("%d outputs wait", n)
		}
		b.checkBills(1)
	})
}

// A handler publishes to a subject that its stream does not have. When somebody adds the subject, the message is handled.
func TestOutputSubjectAdded(t *testing.T) {
	withFixture(t, func(t *testing.T, b *fixture) {
		a := b.join("a", Config{Output: b.bills(nil)}, func(ctx context.Context, m *Message) error {
			m.Publish("invoices."+m.Key, m.Data)
			return b.record(ctx, m)
		})
		b.publish(10, 10)
		b.await(10)
		if got := a.Stats(); got.Handled > 0 || got.Failures == 0 {
			t.Errorf("%+v before the stream has the subject", got)
		}
		natstest.UpdateStream(t, b.js, jetstream.StreamConfig{
			Name: "BILLS", Subjects: []string{"bills.>", "invoices.*"}, AllowAtomicPublish: true, AllowRollup: true,
		})
		time.Sleep(2 * DefaultMaxBackoff)
		if got := a.Stats(); got.Handled != 10 {
			t.Errorf("%+v, want that 10 messages are handled", got)
		}
	})
}
