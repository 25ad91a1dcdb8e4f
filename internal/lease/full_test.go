package lease_test

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/nats-io/nats.go"

	"github.com/natsfabric/natsfabric/internal/lease"
	"github.com/natsfabric/natsfabric/internal/natstest"
)

// fill fills the bucket, until empty is called.
func fill(t *testing.T, nc *nats.Conn) (empty func()) {
	t.Helper()
	put := func(key string, m *nats.Msg) bool {
		m.Subject = "$KV.fab_test_production.d.g." + key
		ack := natstest.Must(nc.RequestMsg(m, time.Second))(t)
		return !strings.Contains(string(ack.Data), `"error"`)
	}
	for size := 256 << 10; size > 0; size /= 2 {
		for i := 0; put(fmt.Sprint(size, "-", i), &nats.Msg{Data: make([]byte, size)}); i++ {
		}
	}
	return func() { put("262144-0", &nats.Msg{Header: nats.Header{"KV-Operation": {"DEL"}}}) }
}

// A lease that runs out names the reason why it was not renewed.
func TestLossSaysWhy(t *testing.T) {
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		a := start(t, s, "a")
		defer leave(t, a)
		g := acquire(t, a, "c.e.x", 0)
		empty := fill(t, a.nc)
		<-g.Context().Done()
		for st, changed := a.State(); ; st, changed = a.State() {
			if st.Hold != nil {
				<-changed
				continue
			}
			for _, err := range []error{st.Err, context.Cause(g.Context())} {
				if !errors.Is(err, lease.ErrLost) || !strings.Contains(err.Error(), "maximum bytes exceeded") {
					t.Errorf("the lease ended with %q, want ErrLost, and that the bucket is full", err)
				}
			}
			break
		}
		empty()
		held(t, a)
	})
}

// The bucket is full when a holder releases its claim. When there is room again, another session can take it.
func TestReleaseInAFullBucket(t *testing.T) {
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		a, b := start(t, s, "a"), start(t, s, "b")
		defer leave(t, b)
		defer leave(t, a)
		g := acquire(t, a, "c.e.x", 0)
		empty := fill(t, a.nc)
		if err := g.Release(within(t, 100*time.Millisecond)); !errors.Is(err, context.DeadlineExceeded) {
			t.Errorf("Release = %v, want that it goes on", err)
		}
		empty()
		release(t, acquire(t, b, "c.e.x", 0))
	})
}
