package backup

import (
	"io"
	"testing"
	"time"

	"github.com/nats-io/nats-server/v2/server"
	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"github.com/natsfabric/natsfabric/internal/natstest"
)

// A server closes a connection whose queued bytes outlast its write deadline. A test's link buffers
// them instead, so pings measure that queue. It is longest if the reader has raised its parallel
// requests on small messages, and then meets the largest ones.
func TestParallelRepliesMeetTheWriteDeadline(t *testing.T) {
	natstest.Long(t)
	const (
		promisedRate  = 2_000_000
		smallMessages = 1 + 2 + 4 + 8
	)
	withFabric(t, func(t *testing.T, s *site) {
		s.create(jetstream.StreamConfig{Name: "S", Retention: jetstream.WorkQueuePolicy}, smallMessages)
		largest := string(make([]byte, server.MAX_PAYLOAD_SIZE))
		for range maxParallelRequests {
			s.publish("S.large", largest, nil)
		}

		link := s.server.Link()
		link.Rate(promisedRate)
		nc := natstest.Must(nats.Connect("", nats.InProcessServer(link), nats.NoReconnect()))(t)
		defer nc.Close()
		src := s.source("S")
		src.Client.Conn = nc

		saved := natstest.Go(func() error {
			_, err := src.Save(s.ctx(), io.Discard)
			return err
		})
		var longestQueue time.Duration
		for len(saved) == 0 {
			time.Sleep(10 * time.Millisecond)
			pinged := time.Now()
			natstest.Check(t, nc.FlushTimeout(time.Minute))
			longestQueue = max(longestQueue, time.Since(pinged))
		}

		natstest.Check(t, <-saved)
		if want := server.DEFAULT_FLUSH_DEADLINE; longestQueue >= want {
			t.Errorf("replies were queued for %v, want less than %v", longestQueue, want)
		}
	})
}
