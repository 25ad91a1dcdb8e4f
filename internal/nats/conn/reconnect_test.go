package conn

import (
	"crypto/tls"
	"log/slog"
	"testing"
	"time"

	"github.com/nats-io/nats.go"

	"github.com/natsfabric/natsfabric/internal/natstest"
)

// reconnectDelayOf returns the function from which nats.go gets the delay before each round.
func reconnectDelayOf(t *testing.T, options ...nats.Option) nats.ReconnectDelayHandler {
	cfg := config(options...)
	c := New(nil, cfg.Subjects)
	c.reconnect = reconnectPolicy{gate: &c.gate, lease: cfg.Lease, log: slog.New(slog.DiscardHandler)}

	o := nats.GetDefaultOptions()
	for _, option := range c.options(cfg) {
		natstest.Check(t, option(&o))
	}
	return o.CustomReconnectDelayCB
}

func TestReconnectDelay(t *testing.T) {
	const ms = time.Millisecond
	type bounds struct{ min, max time.Duration }
	secure := nats.Secure(&tls.Config{})
	for _, c := range []struct {
		name               string
		option             nats.Option
		first, short, long bounds // the first three rounds, the rest of the lease, and after it
	}{
		{"plain", nats.Name("a"), bounds{0, 20 * ms}, bounds{20 * ms, 250 * ms}, bounds{250 * ms, 350 * ms}},
		{"TLS", secure, bounds{0, 20 * ms}, bounds{20 * ms, 250 * ms}, bounds{250 * ms, 1250 * ms}},
		{"own wait", nats.ReconnectWait(700 * ms), bounds{700 * ms, 800 * ms}, bounds{700 * ms, 800 * ms}, bounds{700 * ms, 800 * ms}},
		{"own jitter", nats.ReconnectJitter(0, 0), bounds{250 * ms, 250 * ms}, bounds{250 * ms, 250 * ms}, bounds{250 * ms, 250 * ms}},
		{"own callback", nats.CustomReconnectDelay(func(int) time.Duration { return 400 * ms }),
			bounds{400 * ms, 400 * ms}, bounds{400 * ms, 400 * ms}, bounds{400 * ms, 400 * ms}},
	} {
		natstest.FakeTime(t, func(t *testing.T) {
			delay := reconnectDelayOf(t, c.option)
			for outage := range 2 {
				began := time.Now()
				for round := 1; round < 100; round++ {
					want := c.short
					if round <= 3 {
						want = c.first
					} else if time.Since(began) > config().Lease {
						want = c.long
					}

					got := delay(round)
					if got < want.min || got > want.max {
						t.Fatalf("%s: outage %d, round %d: delay %v, want %v to %v", c.name, outage, round, got, want.min, want.max)
					}
					time.Sleep(got)
				}
			}
		})
	}
}

// Each connection breaks as soon as it is made, so nats.go never gets beyond its first round.
func TestReconnectBacksOffWhileConnectionsBreak(t *testing.T) {
	natstest.FakeTime(t, func(t *testing.T) {
		delay := reconnectDelayOf(t)
		began := time.Now()
		for range 100 {
			time.Sleep(delay(1))
		}
		if took := time.Since(began); took < 10*time.Second {
			t.Errorf("100 reconnects took %v, want at least 10 s", took)
		}
	})
}
