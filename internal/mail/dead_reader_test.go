package mail

import (
	"testing"
	"time"

	"github.com/nats-io/jwt/v2"

	"github.com/natsfabric/natsfabric/internal/natstest"
)

// Dead letters that exceed one reply need a consumer, which cannot have one replica in an account
// with only the tier R3.
func TestDeadLettersInTiers(t *testing.T) {
	natstest.Long(t)
	const letters = 2
	url, user := natstest.Hosted(t, 3, jwt.JetStreamTieredLimits{
		"R3": {DiskStorage: 1 << 30, Streams: -1, Consumer: -1},
	})
	ctx := natstest.Within(t, time.Minute)
	cfg := testConfig()
	cfg.Replicas = 3
	store := New(natstest.Dial(t, url, user), cfg)
	natstest.Check(t, store.Open(ctx, true))
	for range letters {
		natstest.Must(store.js.Publish(ctx, "x.a.b", make([]byte, store.nc.MaxPayload()/letters)))(t)
	}

	got := 0
	for _, err := range store.DeadLetters(ctx, 0) {
		natstest.Check(t, err)
		got++
	}
	if got != letters {
		t.Errorf("read %d dead letters, want %d", got, letters)
	}
}
