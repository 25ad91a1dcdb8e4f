package conn

import (
	"errors"
	"testing"
	"time"

	"github.com/nats-io/nats-server/v2/server"
	"github.com/nats-io/nats.go"

	"github.com/natsfabric/natsfabric/internal/natstest"
)

// timeUntilClosed returns how long nc lasts from now. Polling it lets the race detector compare
// these calls with the write to Opts.
func timeUntilClosed(nc *nats.Conn) time.Duration {
	began := time.Now()
	for !nc.IsClosed() && time.Since(began) < 5*time.Minute {
		nc.Publish("subject", nil)
		nc.Servers()
		time.Sleep(10 * time.Millisecond)
	}
	return time.Since(began)
}

func TestMaxReconnectsLastsAsInPlainClient(t *testing.T) {
	natstest.Medium(t)
	ignoreErrors := nats.ErrorHandler(func(*nats.Conn, *nats.Subscription, error) {})
	for _, c := range []struct {
		name, url string
		count     int
		option    nats.Option
	}{
		{name: "one attempt", count: 1},
		{name: "ten attempts", count: 10},
		{name: "three servers", count: 3, url: "127.0.0.1:1,127.0.0.1:2,127.0.0.1:3"},
		{name: "own jitter", count: 5, option: nats.ReconnectJitter(0, 0)},
		{name: "own wait", count: 5, option: func(o *nats.Options) error {
			o.ReconnectWait = 500 * time.Millisecond
			o.ReconnectJitter = 0
			return nil
		}},
	} {
		natstest.RunBubble(t, c.name, func(t *testing.T, s *natstest.Server) {
			cfg := config(nats.InProcessServer(s.Link()), nats.MaxReconnects(c.count), ignoreErrors, c.option)
			cfg.URL = c.url
			ours := natstest.Must(Dial(t.Context(), cfg))(t)
			defer ours.Close()

			// An earlier outage must not count.
			s.Stop()
			time.Sleep(1900 * time.Millisecond)
			s.Start()
			time.Sleep(5 * time.Second)

			plain := natstest.Must(nats.Connect(c.url, cfg.Options...))(t)
			defer plain.Close()
			s.Stop()
			plainTime := natstest.Go(func() time.Duration { return timeUntilClosed(plain) })
			got := timeUntilClosed(ours.NC)
			if want := <-plainTime; got < want-10*time.Millisecond || got > want*3/2 {
				t.Errorf("the connection lasted %v, want %v or a little longer", got, want)
			}
			if err := ours.NC.LastError(); !errors.Is(err, nats.ErrNoServers) {
				t.Errorf("LastError = %v, want %v", err, nats.ErrNoServers)
			}
		})
	}
}

func TestReconnectLimitAllowsForSlowAttempts(t *testing.T) {
	natstest.FakeTime(t, func(t *testing.T) {
		limit := reconnectLimit{maxRounds: 10, plainDelay: nats.DefaultReconnectWait}
		began := time.Now()
		for round, last := 1, false; !last; round++ {
			last = limit.recordRound(round, reconnectWait, false) != unlimitedReconnects
			time.Sleep(reconnectWait + connectTimeout)
		}
		want := 10 * (nats.DefaultReconnectWait + connectTimeout)
		if got := time.Since(began); got < want || got > want*5/4 {
			t.Errorf("attempts that time out lasted %v, want %v or a little longer", got, want)
		}
	})
}

func TestRefusedLoginUsesUpMaxReconnects(t *testing.T) {
	natstest.Medium(t)
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		c := natstest.Must(Dial(t.Context(), config(nats.InProcessServer(s.Link()), nats.MaxReconnects(3))))(t)
		defer c.Close()

		s.Tune(func(o *server.Options) { o.Authorization = "token" })
		s.Restart()
		if got, limit := timeUntilClosed(c.NC), 3*nats.DefaultReconnectWait; got >= limit {
			t.Errorf("the refused connection lasted %v, want less than %v", got, limit)
		}
	})
}
