package lease_test

import (
	"bytes"
	"context"
	"errors"
	"testing"
	"time"

	"github.com/nats-io/nats.go"

	"github.com/natsfabric/natsfabric/internal/natstest"
)

// An acquisition wins too late for its grace, and is canceled while it releases the claim again.
// The term before it has failed, so the held record differs from the released one in its failure.
func TestCanceledAcquisitionReleasesAfterAFailedTerm(t *testing.T) {
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		b := start(t, s, "b")
		defer leave(t, b)
		failed := acquire(t, b, "c.e.x", 0)
		failed.Fail(errors.New("the database is unavailable"))
		release(t, failed)

		const delay = 500 * time.Millisecond
		ctx, cancel := context.WithCancel(t.Context())
		defer cancel()
		link := s.Link()
		tap := link.Tap(func(written []byte) {
			switch {
			case ctx.Err() != nil:
			case bytes.Contains(written, []byte(`"key":"c.e.x","state":"held"`)):
				link.Delay(delay)
			case bytes.Contains(written, []byte(`"key":"c.e.x","state":"released"`)):
				cancel()
				link.Sever()
				time.AfterFunc(delay, link.Heal)
			}
		})
		nc := s.Connect(append(natstest.FastOptions(), nats.InProcessServer(tap))...)
		a := startIn(t, opened(t, nc), config(t, "a"))
		defer a.Leave(t.Context())

		if _, err := a.Claim("c.e.x").Acquire(ctx, ttl-delay); !errors.Is(err, context.Canceled) {
			t.Fatalf("Acquire = %v, want its context's cause", err)
		}
		release(t, acquire(t, b, "c.e.x", 0))
	})
}
