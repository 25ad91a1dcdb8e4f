package lease_test

import (
	"context"
	"errors"
	"fmt"
	"testing"
	"time"

	"github.com/natsfabric/natsfabric/internal/coordination/lease"
	"github.com/natsfabric/natsfabric/internal/kv"
	"github.com/natsfabric/natsfabric/internal/natstest"
)

// A claim disappears without a delete marker, as after disk corruption. Here a copy of it expires.
func TestHolderStopsWhenItsClaimVanishes(t *testing.T) {
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		a := start(t, s, "a")
		g := acquire(t, a, "c.e.x", 0)
		const expiry = 20 * time.Second
		record := fmt.Appendf(nil, `{"key":"c.e.x","state":"held","pid":"a","inc":%d,"term":1,"token":%d}`, stateOf(a).Incarnation, g.Token)
		natstest.Must(a.Bucket().Put(t.Context(), kv.Write{Key: "c.e.x", Value: record, GuardRev: g.Token, TTL: expiry}))(t)
		time.Sleep(expiry - time.Second)
		if !g.Valid() {
			t.Fatal("the grant ended while its claim existed")
		}
		time.Sleep(time.Second + 6*time.Second)
		if cause := context.Cause(g.Context()); g.Valid() || !errors.Is(cause, lease.ErrLost) {
			t.Errorf("6 s after the claim vanished, Valid = %t with the cause %v, want ErrLost", g.Valid(), cause)
		}
		leave(t, a)
	})
}
