package consume

import (
	"context"
	"errors"
	"testing"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"github.com/natsfabric/natsfabric/internal/inside"
	"github.com/natsfabric/natsfabric/internal/lease"
	"github.com/natsfabric/natsfabric/internal/natstest"
)

// While a stream that Join needs has no leader, Join waits, but not beyond the end of its context.
func TestJoinWaitsForElection(t *testing.T) {
	const unavailable = `{"error":{"code":503,"err_code":10008,"description":"JetStream system temporarily unavailable"}}`
	for _, tt := range []struct{ name, subject, reply string }{
		{"input does not reply", "$JS.API.STREAM.INFO.ORDERS", ""},
		{"input is unavailable", "$JS.API.STREAM.INFO.ORDERS", unavailable},
		{"output is unavailable", "$JS.API.STREAM.INFO.BILLS", unavailable},
		{"bucket is unavailable", "$JS.API.STREAM.MSG.GET.>", unavailable},
	} {
		t.Run(tt.name, func(t *testing.T) {
			onBench(t, func(t *testing.T, b *bench) {
				n, cfg := b.node("a"), Config{Stream: "ORDERS", Group: "g", Output: b.bills(nil)}
				elect := b.s.Intercept(tt.subject, func([]byte) []byte { return append([]byte(nil), tt.reply...) })
				if _, err := Join(natstest.Within(t, 7*time.Second), n, cfg); !errors.Is(err, context.DeadlineExceeded) {
					t.Errorf("Join without a leader = %v, want the error of its context", err)
				}
				time.AfterFunc(12*time.Second, elect)
				c := natstest.Must(Join(natstest.Within(t, time.Minute), n, cfg))(t)
				natstest.Check(t, c.Leave(t.Context()))
			})
		})
	}
}

// Join refuses a member whose stream or key differs from the group's.
func TestJoinRefusesOtherInput(t *testing.T) {
	for _, state := range []string{"no progress yet", "start record of 0.3.0", "no start record"} {
		t.Run(state, func(t *testing.T) {
			onBench(t, func(t *testing.T, b *bench) {
				natstest.CreateStream(t, b.js, jetstream.StreamConfig{Name: "REFUNDS"})
				n := b.node("b")
				if state == "no progress yet" {
					defer b.member("a", Config{}).Leave(t.Context())
				} else {
					a := b.join("a", Config{}, nil)
					time.Sleep(2 * DefaultSaveEvery)
					a.stop()
					var record []byte
					if state == "start record of 0.3.0" {
						record = []byte(`{"partitions":64,"level":3,"created":"2000-01-01T00:00:00Z"}`)
					}
					replace := func([]byte) ([]byte, error) { return record, nil }
					natstest.Check(t, update(t.Context(), inside.Host(n).Session.Bucket(), lease.KeyValue("g", "start"), 0, replace))
				}
				for _, cfg := range []Config{{Stream: "REFUNDS", Group: "g", KeyToken: 2}, {Stream: "ORDERS", Group: "g", KeyToken: 1}} {
					c, err := Join(t.Context(), n, cfg)
					if !errors.Is(err, ErrMismatch) {
						t.Errorf("Join with %+v = %v, want ErrMismatch", cfg, err)
					}
					if err == nil {
						c.Leave(t.Context())
					}
				}
				c := natstest.Must(Join(t.Context(), n, Config{Stream: "ORDERS", Group: "g", KeyToken: 2}))(t)
				natstest.Check(t, c.Leave(t.Context()))
			})
		})
	}
}

// A member whose stream connection is closed permanently gives up its partitions, and Handle says why.
func TestStreamConnectionClosed(t *testing.T) {
	onBench(t, func(t *testing.T, b *bench) {
		a := b.member("a", Config{})
		done := natstest.Go(func() error { return a.Handle(natstest.Within(t, 30*time.Second), b.note) })
		b.join("b", Config{}, nil)
		b.publish(30, 30)
		b.await(30)
		a.js.Conn().Close()
		if err := <-done; !errors.Is(err, nats.ErrConnectionClosed) {
			t.Errorf("Handle = %v, want nats.ErrConnectionClosed", err)
		}
		b.publish(30, 30)
		b.await(60)
		b.noRepeats()
	})
}
