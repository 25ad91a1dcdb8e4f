package streamcopy

import (
	"context"
	"errors"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"github.com/natsfabric/natsfabric/internal/nats/jsapi"
	"github.com/natsfabric/natsfabric/internal/natstest"
)

func TestRetryPlacementSaysWhyItGaveUp(t *testing.T) {
	refusal := &jetstream.APIError{ErrorCode: jsapi.NoPeers}
	for _, timeout := range []time.Duration{placementTimeout / 2, 2 * placementTimeout} {
		synctest.Test(t, func(t *testing.T) {
			ctx, cancel := context.WithTimeout(t.Context(), timeout)
			defer cancel()
			began := time.Now()
			err := retryPlacement(ctx, func() error { return refusal })

			if took, want := time.Since(began), min(timeout, placementTimeout); took.Truncate(time.Second) != want {
				t.Errorf("with a timeout of %v, it gave up after %v, want %v", timeout, took, want)
			}
			if !errors.Is(err, refusal) || errors.Is(err, context.DeadlineExceeded) != (timeout < placementTimeout) {
				t.Errorf("with a timeout of %v: %v, want the refusal, and the context's error if that came first", timeout, err)
			}
		})
	}
}

// Eight replies of 120 kB are requested at once, as a backup does. The slow link needs 4.8 s for
// them, which is several times the timeout of a request.
func TestRetryRepeatsOnlyLostRequests(t *testing.T) {
	natstest.Medium(t)
	const (
		messages = 8
		size     = 90_000
		slowRate = 200_000
	)
	for _, tt := range []struct {
		name    string
		rate    int // 0: no limit
		lost    int64
		maxTime time.Duration
	}{
		{name: "replies wait on a slow link", rate: slowRate, maxTime: 5 * time.Second},
		{name: "each reply takes longer than the timeout", rate: slowRate / 2, maxTime: 10 * time.Second},
		{name: "a request is lost on a slow link", rate: slowRate, lost: 1, maxTime: 7 * time.Second},
		{name: "a request is lost on a fast link", lost: 1, maxTime: 2500 * time.Millisecond},
		{name: "all requests are lost twice", lost: 2 * messages, maxTime: 3500 * time.Millisecond},
	} {
		natstest.RunBubble(t, tt.name, func(t *testing.T, s *natstest.Server) {
			js := natstest.JetStream(t, s.Connect())
			natstest.CreateStream(t, js, jetstream.StreamConfig{Name: "S"})
			for range messages {
				natstest.Must(js.Publish(t.Context(), "S", make([]byte, size)))(t)
			}

			var requests atomic.Int64
			s.RelayAPI(func(*nats.Msg) bool { return requests.Add(1) <= tt.lost })
			c, link := relayedClient(t, s)
			link.Rate(tt.rate)

			ctx := natstest.Within(t, time.Minute)
			began := time.Now()
			var wg sync.WaitGroup
			for seq := uint64(1); seq <= messages; seq++ {
				wg.Go(func() {
					if m, err := c.NextMessage(ctx, "S", seq); m.Seq != seq {
						t.Errorf("got message %d and error %v, want message %d", m.Seq, err, seq)
					}
				})
			}
			wg.Wait()

			if got, want := requests.Load(), messages+tt.lost; got != want {
				t.Errorf("sent %d requests, want %d", got, want)
			}
			if took := time.Since(began); took > tt.maxTime {
				t.Errorf("the reads took %v, want at most %v", took, tt.maxTime)
			}
		})
	}
}

// On a link that is cut, a request waits for a ping that gets no reply either.
func TestRetryEndsWithItsContextOnASilentLink(t *testing.T) {
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		const patience = 5 * firstReplyTimeout
		c, link := relayedClient(t, s)
		link.Cut()
		ctx, cancel := context.WithCancel(t.Context())
		time.AfterFunc(patience, cancel)

		began := time.Now()
		_, err := c.ListStreams(ctx)

		if !errors.Is(err, context.Canceled) {
			t.Errorf("got the error %v, want %v", err, context.Canceled)
		}
		if took := time.Since(began); took != patience {
			t.Errorf("the request ended after %v, want %v", took, patience)
		}
	})
}

// relayedClient returns a client for [natstest.Server.RelayAPI], and its link. It has the default
// pings of nats.go, so that a slow reply does not end its connection.
func relayedClient(t *testing.T, s *natstest.Server) (Client, *natstest.Link) {
	link := s.Link()
	nc := natstest.Must(nats.Connect("", nats.InProcessServer(link), nats.NoReconnect()))(t)
	t.Cleanup(nc.Close)
	return Client{Conn: nc, Domain: natstest.RelayDomain}, link
}
