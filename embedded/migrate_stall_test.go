package embedded_test

import (
	"bytes"
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"io"
	"sync/atomic"
	"testing"
	"time"

	"github.com/klauspost/compress/s2"
	"github.com/nats-io/nats.go/jetstream"

	"github.com/natsfabric/natsfabric/embedded"
	"github.com/natsfabric/natsfabric/internal/natstest"
)

// A replica catches up for 15 minutes, and then stops.
func TestMigrateTimesOutOnlyWithoutProgress(t *testing.T) {
	natstest.Gate(t)
	store, _ := storeWith(t, otherStream{jetstream.StreamConfig{Name: "S"}, nil})
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		began := time.Now()
		s.Intercept("$JS.API.STREAM.INFO.S", func([]byte) []byte {
			time.Sleep(900 * time.Millisecond) // fewer polls
			lag := max(16-time.Since(began)/time.Minute, 1)
			return fmt.Appendf(nil, `{"config":{},"cluster":{"replicas":[{"lag":%d}]}}`, lag)
		})

		_, err := embedded.Migrate(t.Context(), store, s.Connect(), 1)
		if took := time.Since(began).Truncate(time.Minute); took != 25*time.Minute || !errors.Is(err, context.DeadlineExceeded) {
			t.Errorf("Migrate = %v after %v, want a timeout after 25 minutes", err, took)
		}
		time.Sleep(time.Second)
	})
}

// The destination stores 4 kB a second, as with small messages on a disk that syncs slowly. Neither
// server may have to wait for 5 s, and the copy takes longer than any timeout.
func TestMigrateToASlowDisk(t *testing.T) {
	natstest.Gate(t)
	const messages, size = 4, 1_000_000
	store := t.TempDir()
	old := start(t, embedded.Config{StoreDir: store})
	js := natstest.JetStream(t, connect(t, old))
	natstest.CreateStream(t, js, jetstream.StreamConfig{Name: "S"})
	for range messages {
		data := make([]byte, size)
		rand.Read(data)
		natstest.Must(js.Publish(testContext(t), "S", data))(t)
	}
	shutdown(t, old)

	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		for _, api := range []string{"STREAM.RESTORE", "STREAM.INFO", "STREAM.UPDATE", "CONSUMER.LIST"} {
			s.Intercept("$JS.API."+api+".S", func([]byte) []byte { return []byte(`{"deliver_subject":"chunks","config":{}}`) })
		}
		var restored atomic.Int64
		decoder := s2.NewReader(nil, s2.ReaderIgnoreStreamIdentifier())
		s.Intercept("chunks", func(chunk []byte) []byte {
			decoder.Reset(bytes.NewReader(chunk))
			n, err := io.Copy(io.Discard, decoder)
			took := time.Duration(n) * time.Second / 4000
			if err != nil || took >= 5*time.Second {
				t.Errorf("a chunk takes %v, with the error %v; want whole blocks that take less than 5 s", took, err)
			}
			time.Sleep(took)
			restored.Add(n)
			return []byte{}
		})

		_, err := embedded.Migrate(t.Context(), store, s.Connect(), 1)
		if err != nil || restored.Load() < messages*size {
			t.Errorf("Migrate = %v after %d bytes, want all %d", err, restored.Load(), messages*size)
		}
	})
}
