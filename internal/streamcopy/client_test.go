package streamcopy

import (
	"context"
	"errors"
	"testing"
	"testing/synctest"
	"time"

	"github.com/nats-io/nats.go/jetstream"

	"github.com/natsfabric/natsfabric/internal/jsapi"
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
