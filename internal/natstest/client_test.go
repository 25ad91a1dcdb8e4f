package natstest

import (
	"testing"

	"github.com/nats-io/nats.go/jetstream"
)

// A stream is empty when it is created again, however quickly its deletions follow each other.
func TestDeleteStreamRepeatedly(t *testing.T) {
	Bubble(t, func(t *testing.T, s *Server) {
		js := JetStream(t, s.Connect())
		for round := range 100 {
			stream := CreateStream(t, js, jetstream.StreamConfig{Name: "S"})
			if got := stream.CachedInfo().State.Msgs; got != 0 {
				t.Fatalf("round %d: the new stream has %d messages, want 0", round, got)
			}
			Request(t, js.Conn(), "S", nil)
			DeleteStream(t, js, "S")
		}
	})
}
