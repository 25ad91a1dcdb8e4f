package lease_test

import (
	"testing"
	"time"

	"github.com/natsfabric/natsfabric/internal/natstest"
	"github.com/natsfabric/natsfabric/internal/protocol/bucketkey"
)

// The retry of a read has a longer timeout, which would delay the failover.
func TestChallengeDoesNotRetryItsRead(t *testing.T) {
	natstest.Medium(t)
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		a, b := start(t, s, "a"), start(t, s, "b")
		defer leave(t, b)
		c := b.Challenger("a", held(t, a).Incarnation)
		a.crash()
		c.See(natstest.Must(b.Bucket().Get(t.Context(), bucketkey.Session("a")))(t))
		time.Sleep(2 * ttl)

		stop := s.Intercept("$JS.API.STREAM.MSG.GET.>", func([]byte) []byte { return nil })
		defer stop()
		began := time.Now()
		c.Challenge(t.Context())
		if took := time.Since(began); took != time.Second {
			t.Errorf("Challenge took %v, want the timeout of one request, 1 s", took)
		}
	})
}
